// Moves an amount from one account to another: transfer FROM TO AMOUNT
import { Client } from "sidelock";

const store = process.env.STORE!;
const [from, to, amount] = process.argv.slice(2);

async function ask(path: string, options: RequestInit): Promise<string> {
  const answer = await fetch(store + path, options);
  if (!answer.ok) throw new Error(`refused: ${await answer.text()}`);
  return answer.text();
}

await using held = await new Client().lock([from, to], { waitMs: 30_000 });
const read = async (name: string) =>
  Number(await ask(`/${name}?token=${held.tokens.get(name)}`, { signal: held.signal }));
const rest = (await read(from)) - Number(amount);
const sum = (await read(to)) + Number(amount);
const body = `${from} ${held.tokens.get(from)} ${rest}\n${to} ${held.tokens.get(to)} ${sum}`;
await ask("", { method: "POST", body, signal: held.signal }); // both, or none
console.log("moved", amount);
