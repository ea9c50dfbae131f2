import { Client, LockError } from "sidelock";

const client = new Client();

export async function checkout(order: string, prepare: () => Promise<void>, charge: () => Promise<void>): Promise<string> {
  try {
    return await client.withLock(`orders/${order}`, {}, async (lock) => {
      await prepare();
      lock.check(); // just before the step that cannot be undone
      await charge();
      return "shipped";
    });
  } catch (error) {
    if (error instanceof LockError && error.code === "lock-held") return "busy";
    if (error instanceof LockError && error.code === "claim-lost") return "lost";
    throw error;
  }
}
