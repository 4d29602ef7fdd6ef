import { AsyncLocalStorage } from "node:async_hooks";

const isSetup = new AsyncLocalStorage<true>();

/** Runs the work of `tailmox setup`, which takes the flags of `up`, and then goes on where `up` would end. */
export function asSetup<T>(work: () => T): T {
  return isSetup.run(true, work);
}

/**
 * The command that a step of `up` or `upgrade` tells the owner to run, which is `tailmox setup` if the owner has typed
 * that. Do not use it in a text that is stored, or with a flag that `setup` lacks.
 */
export function advised(command: "up" | "upgrade"): string {
  return `tailmox ${isSetup.getStore() ? "setup" : command}`;
}
