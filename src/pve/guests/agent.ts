/** Whether the owner lets the guest agent freeze a VM's file systems (docs/dev/facts/lvm-thin.md#taking-a-version). */

import type { Reader } from "../../host/host.ts";
import { type GuestConfig, isSet, nextSettings, propertiesOf } from "./config.ts";

const OLD_NAME = "freeze-fs-on-backup";
const NAMES = ["freeze-fs", "guest-fsfreeze", OLD_NAME];

export function mayFreeze(guest: GuestConfig): boolean {
  return isSet(guest, "agent") && optionsAgainstFreeze(guest).length === 0;
}

/** A change stays pending until the VM is restarted, but the owner has made up their mind. */
function optionsAgainstFreeze(guest: GuestConfig): string[] {
  return [guest.settings, nextSettings(guest)].flatMap((one) => {
    const settings = propertiesOf(one.get("agent"));
    return NAMES.filter((name) => settings.has(name) && !isSet({ settings }, name));
  });
}

/** Whether Proxmox's own replication on `home` would freeze a VM although its owner has turned that off. */
export async function ignoresFreezeOption(home: Reader, guest: GuestConfig): Promise<boolean> {
  const options = optionsAgainstFreeze(guest);
  // A release that accepts one of the newer names applies the option to everything.
  if (!isSet(guest, "agent") || options.length === 0 || options.some((name) => name !== OLD_NAME))
    return false;
  const { stdout } = await home.run(["dpkg-query", "-W", "pve-manager"], { timeoutMs: 20_000 });
  return Bun.semver.order(/\t(\d+\.\d+\.\d+)/.exec(stdout)?.[1] ?? "0.0.0", "9.2.0") < 0;
}
