import { Client } from "sidelock";

const store = process.env.STORE!;

async function ask(path: string, options: RequestInit): Promise<string> {
  const answer = await fetch(store + path, options);
  if (!answer.ok) throw new Error(`refused: ${await answer.text()}`);
  return answer.text();
}

await using held = await new Client().lock("migrations/shop", { waitMs: 600_000 });
const { token, signal } = held; // a loss ends the calls
if (Number(await ask(`/schema?token=${token}`, { signal })) >= 3) {
  console.log("already at 3");
} else {
  await ask("", { signal, method: "POST", body: `schema ${token} 3` }); // the migration
  console.log("migrated to 3");
}
