/** What the owner has done to keep a host on a kernel (docs/dev/facts/proxmox.md#reboots). Advice to update must name it. */

import type { Reader } from "./host.ts";
import { unix } from "./unix-text.ts";

const PIN = "/etc/kernel/proxmox-boot-pin";
export const NEXT_BOOT_PIN = "/etc/kernel/next-boot-pin";
export const UNPIN = "proxmox-boot-tool kernel unpin && proxmox-boot-tool refresh";

export interface BootChoice {
  /** It is undefined for an entry of GRUB's menu that is chosen by its position. */
  readonly kernel: string | undefined;
  /** Such as "kernel 6.14.11-4-pve is pinned". */
  readonly what: string;
  /** The commands after which it no longer counts. */
  readonly undo: string;
}

/** The first one decides the next boot. `ours` are the pins of a trial of tailmox. */
export async function readBootChoices(
  host: Reader,
  ours?: { readonly kernel: string; readonly fallback: string },
): Promise<BootChoice[]> {
  const firstLine = async (path: string) => (await host.text(path))?.split("\n")[0]?.trim() || undefined;
  const [next, pin] = await Promise.all([firstLine(NEXT_BOOT_PIN), firstLine(PIN)]);
  return [
    ...(next && next !== ours?.kernel
      ? [{ kernel: next, what: `kernel ${next} is pinned for the next boot`, undo: UNPIN }]
      : []),
    ...(pin && pin !== ours?.fallback ? [{ kernel: pin, what: `kernel ${pin} is pinned`, undo: UNPIN }] : []),
    ...(await readGrubDefault(host, (next ?? pin) !== undefined)),
  ];
}

const GRUB_FOLDER = "/etc/default/grub.d";

async function readGrubDefault(host: Reader, isPinned: boolean): Promise<BootChoice[]> {
  // proxmox-boot-tool writes its pin to one of these files, and removes that with the pin.
  const names = (await host.list(GRUB_FOLDER)).filter(
    (name) => /^[\w.-]+\.cfg$/.test(name) && !(isPinned && name === "proxmox-kernel-pin.cfg"),
  );
  const paths = ["/etc/default/grub", ...names.toSorted().map((name) => `${GRUB_FOLDER}/${name}`)];
  const assignments = await Promise.all(
    paths.map(async (path) =>
      [...((await host.text(path)) ?? "").matchAll(ASSIGNMENT)].map(([, value = ""]) => ({
        path,
        value: value.replace(/^["']|["']$/g, ""),
      })),
    ),
  );
  const { path, value = "" } = assignments.flat().at(-1) ?? {};
  const entry =
    value === "saved"
      ? unix(/^saved_entry=([ -~]*)/m).exec((await host.text("/boot/grub/grubenv")) ?? "")?.[1]
      : value;
  if (!entry || entry === "0") return [];
  return [
    {
      kernel: /\d+\.\d+\.\d+-\d+(?:-bpo\d+)?-pve/.exec(entry)?.[0],
      what: `GRUB_DEFAULT=${value} in ${path} chooses the kernel`,
      undo: `echo GRUB_DEFAULT=0 >> ${path} && update-grub && proxmox-boot-tool refresh`,
    },
  ];
}

const ASSIGNMENT = unix(/^[ \t]*(?:export[ \t]+)?GRUB_DEFAULT=("[ !#-~]*"|'[ -&(-~]*'|[!-~]*)/gm);

/** The packages on hold through which the kernels of a series such as "7.0" arrive. */
async function readHolds(host: Reader, series: string): Promise<string[]> {
  const argv = ["dpkg-query", "-W", "-f", `\${db:Status-Want} \${Package}\n`] as const;
  const lines = (await host.run(argv, { timeoutMs: 20_000 })).stdout.split("\n");
  return ["proxmox-default-kernel", `proxmox-kernel-${series}`].filter((name) =>
    lines.includes(`hold ${name}`),
  );
}

/**
 * The sentence that has to precede the advice to update to a kernel of `series` and reboot. It is empty if nothing is in
 * the way of that. `isGood` says whether a kernel has what is needed.
 */
export async function adviceToRelease(
  host: Reader,
  series: string,
  isGood: (kernel: string) => boolean,
): Promise<string> {
  const [all, holds] = await Promise.all([readBootChoices(host), readHolds(host, series)]);
  // Undoing one choice uncovers the next.
  const choices = all.every(({ kernel }) => kernel !== undefined && isGood(kernel)) ? [] : all;
  const reasons = [...choices.map(({ what }) => what), ...holds.map((name) => `${name} is on hold`)];
  if (reasons.length === 0) return "";
  const commands = new Set([
    ...choices.map(({ undo }) => undo),
    ...holds.map((name) => `apt-mark unhold ${name}`),
  ]);
  return (
    `an update alone will not help, because ${reasons.join(", and ")}. ` +
    `If you no longer need that, first run on ${host.name}: ${[...commands].join(" && ")}. Then `
  );
}
