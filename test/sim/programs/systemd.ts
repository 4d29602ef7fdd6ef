import { NETWORK_STATUS, NETWORK_UNIT } from "../../../src/state/records/network-status.ts";
import { COROSYNC_MASK, Exit, type Program, type SimNode, type Unit } from "../world.ts";

/* systemd, as far as tailmox's own units need it. A unit runs its ExecStart as a simulated program. */

const UNITS = "/etc/systemd/system";
export const RUNTIME_UNITS = "/run/systemd/system";
/** Where `systemd.mask=` on the kernel's command line puts its masks. */
export const EARLY_UNITS = "/run/systemd/generator.early";
const WANTS = `${UNITS}/multi-user.target.wants`;
/** Proxmox's own services run unless they are in `SimNode.stopped`. */
const BUILT_IN = /^(?:corosync|pve|tailscaled|ssh)/;

const fullName = (name: string) => (name.includes(".") ? name : `${name}.service`);

const shortName = (name: string) => name.replace(/\.service$/, "");

export function isActive(node: SimNode, name: string): boolean {
  if (BUILT_IN.test(name)) return !node.stopped.has(shortName(name));
  return node.units.get(fullName(name))?.process?.isAlive === true;
}

const unitText = (node: SimNode, name: string) =>
  node.read(`${EARLY_UNITS}/${name}`) ??
  node.read(`${UNITS}/${name}`) ??
  node.read(`${RUNTIME_UNITS}/${name}`);

export const isMasked = (node: SimNode, name: string) => unitText(node, name) === "";

/** Masks a unit and stops it, as its owner would. */
export function maskUnit(node: SimNode, name: string, directory = UNITS): void {
  node.write(`${directory}/${name}`, "");
  stopUnit(node, name);
}

/** The started units whose file has this line. */
export function unitsWith(node: SimNode, line: string): string[] {
  return [...node.units.keys()].filter((name) => unitText(node, name)?.includes(`\n${line}\n`));
}

function orderedBefore(node: SimNode, name: string): string[] {
  const own = [...(unitText(node, name) ?? "").matchAll(/^After=(.*)/gm)].flatMap(([, list = ""]) =>
    list.split(" "),
  );
  return [...own, ...unitsWith(node, `Before=${name}`)];
}

const hasJob = (node: SimNode, name: string) => node.units.get(name)?.isStarting && isActive(node, name);

/** Whether a unit has to wait for one that is ordered before it, and has not finished starting. */
export function isHeldBack(node: SimNode, name: string): boolean {
  return orderedBefore(node, name).some((other) => hasJob(node, other));
}

/** The start of the network service ends with its first status, or after 45 s. */
function awaitsNetwork(node: SimNode, text = ""): boolean {
  return (
    isActive(node, NETWORK_UNIT) &&
    !node.files.has(NETWORK_STATUS.path) &&
    node.world.clock.trueNow() - node.bootedMs < 45_000 &&
    new RegExp(`^After=.*${NETWORK_UNIT}`, "m").test(text)
  );
}

export function startUnit(node: SimNode, name: string, transient?: Unit["transient"]): void {
  if (isMasked(node, name) || isMasked(node, name.replace(/\.timer$/, ".service")))
    throw new Exit(`Failed to start ${name}: Unit ${name} is masked.`);
  if (isActive(node, name)) return;
  const text = unitText(node, name);
  if (text === undefined && !transient) throw new Exit(`Failed to start ${name}: Unit ${name} not found.`, 5);
  const command = (key: string) => new RegExp(`^${key}=-?(.*)$`, "m").exec(text ?? "")?.[1]?.split(" ");
  const process = node.startProcess();
  const isStarting = /^Type=(?:oneshot|notify)$/m.test(text ?? "");
  const unit: Unit = { process, isStarting, ...(transient && { transient }) };
  node.units.set(name, unit);
  const { world } = node;
  const work = async () => {
    const [before, argv = transient?.argv] = [command("ExecStartPre"), command("ExecStart")];
    while (awaitsNetwork(node, text)) await world.exec(node, process, ["sleep", "0.2"]);
    if (before) await world.exec(node, process, before);
    if (argv) await world.exec(node, process, argv);
    unit.isStarting = false;
    return argv !== undefined && !/^RemainAfterExit=yes/m.test(text ?? "");
  };
  const end = (hasFailed: boolean) => {
    if (!process.isAlive) return;
    process.isAlive = false;
    unit.hasFailed = hasFailed;
    if (transient) node.units.delete(name);
    if (hasFailed && /^Restart=/m.test(text ?? ""))
      world.clock.after(
        10_000,
        () => node.units.get(name) === unit && node.read(`${UNITS}/${name}`) && startUnit(node, name),
      );
  };
  work().then(
    (hasEnded) => hasEnded && end(false),
    () => end(true),
  );
}

export function stopUnit(node: SimNode, name: string): void {
  const process = node.units.get(name)?.process;
  if (process) process.isAlive = false;
  node.units.delete(name);
}

/** Replaces /usr/bin/tailmox under the units that are running, as a package update does. */
export function replaceProgram(node: SimNode, path = "/usr/bin/tailmox"): void {
  for (const unit of node.units.values()) unit.replaced = [...(unit.replaced ?? []), path];
}

const pidOf = (name: string) => String(Bun.hash.crc32(name));

export function boot(node: SimNode): void {
  for (const name of node.list(WANTS))
    if (unitText(node, name) && !isMasked(node, name.replace(/\.timer$/, ".service"))) startUnit(node, name);
}

export function show(node: SimNode, name: string, wanted: readonly string[]): string {
  const unit = node.units.get(name);
  const hasFile = BUILT_IN.test(name) || unitText(node, name) !== undefined;
  const properties: Record<string, string> = {
    Id: name,
    LoadState: isMasked(node, name) ? "masked" : hasFile || unit ? "loaded" : "not-found",
    ActiveState: isActive(node, name) ? "active" : unit?.hasFailed ? "failed" : "inactive",
    Job: hasJob(node, name) ? "1" : "",
    After: wanted.includes("After")
      ? orderedBefore(node, name)
          .map((one) => (one.includes("\\") ? JSON.stringify(one) : one))
          .join(" ")
      : "",
    MainPID: isActive(node, name) ? pidOf(name) : "0",
    Result: unit?.hasFailed ? "exit-code" : "success",
    Description: unit?.transient?.properties.get("description") ?? name,
    UnitFileState:
      node.read(`${WANTS}/${name}`) !== undefined || BUILT_IN.test(name)
        ? "enabled"
        : hasFile
          ? unitText(node, name)?.includes("\n[Install]\n")
            ? "disabled"
            : "static"
          : "",
  };
  return wanted.map((key) => `${key}=${properties[key] ?? ""}\n`).join("");
}

function controlBuiltIn(node: SimNode, verb: string, name: string, isNow: boolean): void {
  if (name === "corosync" && verb.endsWith("mask"))
    node.write(COROSYNC_MASK, verb === "mask" ? "" : undefined);
  if (["stop", "kill", "restart"].includes(verb) || (verb === "disable" && isNow)) node.stopService(name);
  if (!["start", "restart", "reload-or-restart"].includes(verb) && !(verb === "enable" && isNow)) return;
  if (name === "corosync" && node.read(COROSYNC_MASK) !== undefined)
    throw new Exit("Unit corosync.service is masked.");
  node.startService(name);
}

const VERBS = [
  "start",
  "stop",
  "kill",
  "restart",
  "try-restart",
  "enable",
  "disable",
  "daemon-reload",
  "reset-failed",
];
const BUILT_IN_VERBS = [...VERBS, "mask", "unmask", "reload-or-restart", "try-reload-or-restart"];

export const programs: Record<string, Program> = {
  systemctl({ node, args }) {
    const [verb = "", ...names] = args
      .filter((arg) => !arg.startsWith("-"))
      .map((arg, index) => (index > 0 ? fullName(arg) : arg));
    if (verb === "show") {
      const wanted = args.flatMap((arg) => /^--property=(.*)/.exec(arg)?.[1]?.split(",") ?? []);
      return names.map((name) => show(node, name, wanted)).join("\n");
    }
    if (verb === "is-active") {
      const output = names.map((name) => (isActive(node, name) ? "active\n" : "inactive\n")).join("");
      if (!names.some((name) => isActive(node, name))) throw new Exit("", 3, output);
      return output;
    }
    if (!(names.every((name) => BUILT_IN.test(name)) ? BUILT_IN_VERBS : VERBS).includes(verb))
      return undefined;
    const isNow = args.includes("--now");
    for (const name of names.filter((one) => BUILT_IN.test(one)))
      controlBuiltIn(node, verb, shortName(name), isNow);
    for (const name of names.filter((one) => !BUILT_IN.test(one))) {
      const { transient } = node.units.get(name) ?? {};
      if (verb.endsWith("start") && unitText(node, name)?.includes("\nRefuseManualStart=yes"))
        throw new Exit(`Operation refused, unit ${name} may be requested by dependency only`, 4);
      if (verb === "try-restart" && isActive(node, name)) {
        stopUnit(node, name);
        startUnit(node, name, transient);
      }
      if (verb === "enable" && isMasked(node, name))
        throw new Exit(`Failed to enable unit: Unit ${name} is masked`);
      if (verb === "enable" || verb === "disable")
        node.write(`${WANTS}/${name}`, verb === "enable" ? "" : undefined);
      if (["stop", "kill", "restart"].includes(verb) || (verb === "disable" && isNow)) stopUnit(node, name);
      if (verb === "start" || verb === "restart" || (verb === "enable" && isNow))
        startUnit(node, name, transient);
    }
    return "";
  },
  "systemd-notify"({ node, process }) {
    const unit = [...node.units.values()].find((one) => one.process === process);
    if (!unit) throw new Exit("No status data could be sent: $NOTIFY_SOCKET was not set");
    unit.isStarting = false;
    return "";
  },
  /** Only the executable or the script of a unit's process. */
  readlink({ node, args: [path = ""] }) {
    const name = [...node.units.keys()].find((one) => path.startsWith(`/proc/${pidOf(one)}/`));
    if (name === undefined) throw new Exit("");
    const argv = /^ExecStart=(.*)/m.exec(node.read(`${UNITS}/${name}`) ?? "")?.[1]?.split(" ");
    const file = argv?.[path.endsWith("/exe") ? 0 : 1] ?? "";
    return `${file}${node.units.get(name)?.replaced?.includes(file) ? " (deleted)" : ""}\n`;
  },
  /** A simulated stream has no process. */
  pgrep({ args }) {
    if (args[0] !== "--parent") return undefined;
    throw new Exit("");
  },
  "systemd-run"({ world, node, args }) {
    const first = args.findIndex((arg) => !arg.startsWith("--"));
    const argv = args.slice(first);
    if (args.includes("--scope")) return world.exec(node, node.system, argv);
    const options = args.slice(0, first).map((arg) => /^--(?:property=)?([^=]*)=?(.*)$/s.exec(arg) ?? []);
    const properties = new Map(options.map(([, key = "", value = ""]) => [key, value]));
    const name = fullName(properties.get("unit") ?? `run-${world.nextSerial()}`);
    if (isActive(node, name))
      throw new Exit(`Failed to start transient service unit: Unit ${name} was already loaded`);
    const delayS = properties.get("on-active");
    startUnit(node, name, { argv: delayS === undefined ? argv : ["after", delayS, ...argv], properties });
    return "";
  },
  /** Stands for a timer. */
  async after({ sleep, exec, args: [seconds = "", ...argv] }) {
    await sleep(1_000 * Number.parseInt(seconds, 10));
    return exec(argv);
  },
};
