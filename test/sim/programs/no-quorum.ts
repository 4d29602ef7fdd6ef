import { MODULE_DIR } from "../../../src/quorum/no-quorum/module.ts";
import { type Call, Exit, type Program, type SimNode } from "../world.ts";
import { beginStart, configOn, recordTask, SHUTDOWN_MS } from "./guests.ts";
import { bootState } from "./pve-guests.ts";
import { isActive, RUNTIME_UNITS } from "./systemd.ts";

/* Proxmox's programs with src/host/scripts/no-quorum.pl (docs/dev/facts/no-quorum.md). */

/** While this file exists, the module does not fit the node's Proxmox, and its text is the reason. */
const UNFIT = "/sim/module-unfit";
/** The next installation of updates turns this file into `UNFIT`. */
export const UNFIT_AFTER_UPDATE = "/sim/module-unfit-after-update";
const DPKG_STATUS = "/var/lib/dpkg/status";

/** A run of dpkg. */
export function changePackages(node: SimNode): void {
  node.write(DPKG_STATUS, String(Number(node.read(DPKG_STATUS) ?? 1) + 1));
  node.write(UNFIT, node.read(UNFIT_AFTER_UPDATE) ?? node.read(UNFIT));
  node.write(UNFIT_AFTER_UPDATE, undefined);
}

export function fitsModule(node: SimNode): boolean {
  return !node.files.has(UNFIT);
}

/** Installs a Proxmox that the module fits, or one that it does not. */
export function setModuleFit(node: SimNode, fits: boolean): void {
  node.write(UNFIT, fits ? undefined : "PVE::Cluster::check_cfs_quorum no longer exists");
  changePackages(node);
}

/** What the shutdown of a node does to its guests. `pve-guests` stops none unless its start has succeeded. */
export function shutDownGuests(node: SimNode): void {
  const { mustStartGuests, hasGivenUp } = node.remember(bootState);
  if ((!mustStartGuests && !hasGivenUp) || isActive(node, "tailmox-stop-guests.service")) return;
  for (const id of node.running.keys())
    node.world.log.push(`${node.name}: (guest ${id} is killed uncleanly)`);
}

async function withModule({ world, node, sleep, exec }: Call, argv: readonly string[]): Promise<string> {
  const [tool, verb, id = ""] = argv;
  if (!node.files.has(`${MODULE_DIR}/TailmoxNoQuorum.pm`))
    throw new Exit("Can't locate TailmoxNoQuorum.pm in @INC", 2);
  const isListed = node.read(`${MODULE_DIR}/guests`)?.split("\n").includes(id);
  const standIn =
    node.db.guests.get(id)?.node === node.name ? undefined : node.read(`${MODULE_DIR}/${id}.conf`);
  const isChosen = standIn !== undefined || (isListed && !node.isQuorate);
  if (!node.isMounted || !isChosen || !fitsModule(node)) return exec(argv);
  await sleep(1_000);
  const text = (standIn ?? configOn(node, id).text).replace(/\n\[.*/s, "");
  if (verb === "start" && /^(?:vmstate:|lock: suspended)/m.test(text))
    throw new Exit("a hibernated VM cannot start without quorum", 255);
  const lock = /^lock: (?!backup)(\S+)/m.exec(text)?.[1];
  if (lock) throw new Exit(`VM is locked (${lock})`, 255);
  if (verb === "start") {
    const hasDropIn = node.files.has(`${RUNTIME_UNITS}/pve-container@${id}.service.d/tailmox.conf`);
    if (tool === "pct" && !hasDropIn && (standIn !== undefined || !node.isQuorate))
      throw new Exit(`startup for container '${id}' failed`, 255);
    const finish = beginStart(node, id, standIn);
    world.log.push(`${node.name}: (guest ${id} starts without quorum)`);
    world.onStartWithoutQuorum?.(node, id);
    // Proxmox's worker outlives a caller that is killed.
    const { system } = node;
    world.clock.after(world.slowStartMs, () => system.isAlive && finish());
    await sleep(world.slowStartMs);
    return "";
  }
  if (verb !== "shutdown" && verb !== "stop")
    throw new Exit(`the configuration of guest ${id} cannot be changed without quorum`, 255);
  if (verb === "shutdown" && node.running.has(id)) await sleep(SHUTDOWN_MS);
  node.running.delete(id);
  recordTask(node, `qm${verb}`, id, world.seconds);
  return "";
}

export const overrides: Record<string, Program> = {
  env(call) {
    const [variable, ...argv] = call.args;
    if (variable !== `PERL5OPT=-I${MODULE_DIR} -MTailmoxNoQuorum`) return undefined;
    // `pct` runs in taint mode, which ignores the variable.
    return argv[0] === "qm" ? withModule(call, argv) : call.exec(argv);
  },
  perl: (call) =>
    call.args.slice(0, 4).join(" ") === `-T -I${MODULE_DIR} -MTailmoxNoQuorum /usr/sbin/pct`
      ? withModule(call, ["pct", ...call.args.slice(4)])
      : undefined,
  stat: ({ node, args }) => (args.at(-1) === DPKG_STATUS ? `${node.read(DPKG_STATUS) ?? 1} 0\n` : undefined),
  async "no-quorum.pl"({ node, sleep }) {
    await sleep(1_000);
    return `${node.read(UNFIT) ?? "ok"}\n`;
  },
};
