/** What the dashboard's page and the services behind it both have to know. */

/** A browser never adds this header by itself, and lets no other site set it. */
export const TICKET_HEADER = "x-proxmox-ticket";

const NAME = /^\w[\w.-]{0,62}$/;
const VMID = /^[1-9]\d{2,8}$/;

/**
 * Whether the dashboard may run tailmox with these arguments. `--test` is the only option, so nothing is confirmed in
 * advance, and nothing can be deleted.
 */
export function isRunnable([command, ...words]: readonly string[]): boolean {
  const [first = "", ...rest] =
    command === "failover" && words.at(-1) === "--test" ? words.slice(0, -1) : words;
  if (command === "restore")
    return VMID.test(first) && rest.length === 1 && rest.every((one) => NAME.test(one));
  if (command === "failback" && words.length === 0) return true;
  const isMove = command === "failover" || command === "failback";
  return isMove && NAME.test(first) && rest.every((one) => VMID.test(one));
}
