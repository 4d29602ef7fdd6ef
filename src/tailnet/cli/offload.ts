/** Finds the hosts on which bulk transfers are reported to go wrong (docs/dev/facts/tailscale.md#kernel-70). */

import { z } from "zod";
import { capitalized } from "../../format.ts";
import { adviceToRelease } from "../../host/boot-choice.ts";
import type { Reader } from "../../host/host.ts";
import { parseJson } from "../../host/json.ts";
import { unix } from "../../host/unix-text.ts";

interface OffloadFault {
  readonly id: "offload-crash" | "offload-loss";
  readonly what: string;
  readonly why: string;
  readonly fix: string;
}

type Node = Pick<Reader, "name" | "run" | "text" | "list">;

const BRIEFLY = { timeoutMs: 10_000 };
const DEFAULTS = "/etc/default/tailscaled";
const knobsJson = z.object({ NeverGSOEqualTail: z.boolean(), DisableUDPGSO: z.boolean() }).partial();

/** On kernel 7.0, whatever Tailscale does not report counts as affected. */
export async function readOffloadFault(host: Node): Promise<OffloadFault | undefined> {
  const { name } = host;
  const [kernel] = /^7\.0\.\d+-\d+-pve/.exec((await host.run(["uname", "-r"], BRIEFLY)).stdout) ?? [];
  if (kernel === undefined) return undefined;
  const [version, control, devices, defaults = ""] = await Promise.all([
    host.run(["tailscale", "version"], BRIEFLY),
    host.run(["tailscale", "debug", "control-knobs"], BRIEFLY),
    host.list("/sys/bus/pci/drivers/bnxt_en"),
    host.text(DEFAULTS),
  ]);
  const knobs = knobsJson.safeParse(parseJson(control.stdout)).data;
  if (knobs?.DisableUDPGSO || unix(/^TS_DEBUG_DISABLE_UDP_GSO=["']?(?:1|true)\b/m).test(defaults))
    return undefined;
  const predatesWorkaround = /^1\.\d\d\./.test(version.stdout);
  if (!predatesWorkaround && devices.some((entry) => /^[\da-f]+:/.test(entry))) {
    return {
      id: "offload-crash",
      what: `a large transfer over Tailscale may crash the Broadcom network card of ${name}`,
      why: "Users report this for BCM57412 and BCM57414 cards, which have the same driver (bnxt_en), with kernel 7.0 and Tailscale 1.102. The host can stay offline until it is rebooted.",
      fix: `make sure that you can reboot ${name} without its network. To avoid the suspected cause, add the line TS_DEBUG_DISABLE_UDP_GSO=true to ${DEFAULTS} there, and reboot it`,
    };
  }
  if (isFixed(kernel) || knobs?.NeverGSOEqualTail) return undefined;
  return {
    id: "offload-loss",
    what: `${name} may lose packets and send very slowly over Tailscale`,
    why: `With some network cards, its kernel ${kernel} corrupts UDP packets, and Tailscale does not report its workaround as active.`,
    fix: `${await adviceToRelease(host, "7.0", isFixed)}update to kernel 7.0.12-1-pve or later: tailmox upgrade`,
  };
}

function isFixed(kernel: string): boolean {
  return kernel.localeCompare("7.0.12", "en", { numeric: true }) >= 0;
}

/** The warnings for a plan in which these hosts transfer a lot of data. */
export async function offloadWarnings(hosts: readonly Node[]): Promise<string[]> {
  return (await faultsOf(hosts)).flatMap(linesOf);
}

/** The same for the crash alone. A transfer that nobody has confirmed must not start if there are any. */
export async function crashWarnings(hosts: readonly Node[]): Promise<string[]> {
  return (await faultsOf(hosts)).filter(({ id }) => id === "offload-crash").flatMap(linesOf);
}

async function faultsOf(hosts: readonly Node[]): Promise<OffloadFault[]> {
  const distinct = new Map(hosts.map((host) => [host.name, host]));
  return (await Promise.all([...distinct.values()].map(readOffloadFault))).flatMap((one) => one ?? []);
}

function linesOf({ id, what, why, fix }: OffloadFault): string[] {
  return [`!! ${id === "offload-crash" ? capitalized(what) : what}. ${why} Fix: ${fix}`];
}
