import { Client, LockError } from "sidelock";

const client = new Client();

export async function checkout(order: string, charge: () => Promise<void>): Promise<string> {
  try {
    return await client.withLock(`orders/${order}`, {}, async (lock) => {
      await charge();
      lock.check();
      return "shipped";
    });
  } catch (error) {
    if (error instanceof LockError && error.code === "lock-held") return "busy";
    if (error instanceof LockError && error.code === "claim-lost") return "lost";
    throw error;
  }
}
