import { resolveIn } from "../../../src/cluster/hosts-file.ts";
import { Database, MASTER_CONF } from "../database.ts";
import { type Call, Exit, type Program, type SimNode, type World } from "../world.ts";
import { bootState } from "./pve-guests.ts";
import { routesOf } from "./routes.ts";
import { isActive, startUnit, stopUnit } from "./systemd.ts";

/*
 * What `tailmox up` runs on a host that is already in the tailnet: `pvecm create`, `pvecm add`, and the timers of the
 * automatic rollback (docs/dev/facts/proxmox.md#create, docs/dev/facts/proxmox.md#join). These programs answer only in a world
 * that was passed to `simulateJoins`.
 */

export const KEYS = "/etc/pve/priv/authorized_keys";
const [AUTHKEY, LOCAL_CONF] = ["/etc/corosync/authkey", "/etc/corosync/corosync.conf"];
const UNITS = "/etc/systemd/system";

/** The conditions of a join. A test changes them at any time. */
export interface Joins {
  /** The hosts' LANs can be discovered, as the guest network does it. */
  showsLans: boolean;
  /** A joining host's corosync reaches nobody, so `pvecm add` waits for quorum forever. */
  isCorosyncBlocked: boolean;
  /** The joining host gets quorum, and then waits forever for the cluster's /etc/pve. */
  hangsWithQuorum: boolean;
  freeBytes: number;
  /** The tasks that run on every host. */
  tasks: { upid: string; type: string; id: string }[];
}

const worlds = new WeakMap<World, Joins>();

const resolve = (node: SimNode, name = node.name) => resolveIn(node.read("/etc/hosts") ?? "", name)[0];
export const rootKeyOf = ({ name }: SimNode) => `ssh-rsa AAAA${name}`;

export const hostState = () => ({
  /** The address to which pmxcfs resolved the node's name when it started. */
  published: undefined as string | undefined,
  frozen: new Set<string>(),
});

/** Gives each host a root key that its own /etc/pve accepts. */
export function simulateJoins(world: World): Joins {
  const joins = {
    showsLans: false,
    isCorosyncBlocked: false,
    hangsWithQuorum: false,
    freeBytes: 1e10,
    tasks: [],
  };
  worlds.set(world, joins);
  for (const node of world.nodes) {
    node.write("/root/.ssh/id_rsa.pub", `${rootKeyOf(node)} root@${node.name}\n`);
    node.write("/etc/ssh/sshd_config", "PermitRootLogin prohibit-password\n");
    node.write("/proc/sys/kernel/random/boot_id", "first boot\n");
    authorize(node, node);
    node.remember(hostState).published = resolve(node);
  }
  return joins;
}

/** Does what ssh-copy-id does. */
export function authorize(on: SimNode, who: SimNode): void {
  const [keys = "", line] = [on.read(KEYS), `${rootKeyOf(who)} root@${who.name}\n`];
  if (!keys.includes(line)) on.write(KEYS, keys + line);
}

export function boot(node: SimNode): void {
  if (!worlds.has(node.world)) return;
  node.remember(hostState).published = resolve(node);
  for (const name of node.list(`${UNITS}/multi-user.target.wants`)) startTimer(node, name, "OnBootSec");
}

function startTimer(node: SimNode, name: string, trigger: string): boolean {
  const text = node.read(`${UNITS}/${name}`) ?? "";
  const [seconds, unit] = [trigger, "Unit"].map((key) => new RegExp(`^${key}=(.*)$`, "m").exec(text)?.[1]);
  if (!seconds || !unit) return false;
  stopUnit(node, name);
  startUnit(node, name, { argv: ["after", seconds, "systemctl", "start", unit], properties: new Map() });
  return true;
}

const optionOf = ({ args }: Call, name: string) =>
  args.includes(name) ? args[args.indexOf(name) + 1] : undefined;

function nodeEntry(call: Call): string {
  const link = call.args.find((word) => word.startsWith("--link")) ?? "";
  const address = optionOf(call, link)?.replace("address=", "");
  const id = optionOf(call, "--nodeid") ?? call.node.id;
  return `  node {\n    name: ${call.node.name}\n    nodeid: ${id}\n    quorum_votes: 1\n    ring${link.at(-1)}_addr: ${address}\n  }\n`;
}

type Print = (line: string) => void;

async function create(call: Call, print: Print): Promise<void> {
  const { world, node, args, exec, sleep } = call;
  if (!node.isStandalone) return print(`cluster config '${MASTER_CONF}' already exists`);
  node.write(AUTHKEY, `key ${world.nextSerial()}`);
  await sleep(2_000);
  node.write(
    MASTER_CONF,
    `nodelist {\n${nodeEntry(call)}}\n\nquorum {\n  provider: corosync_votequorum\n}\n\ntotem {\n  cluster_name: ${args[1]}\n` +
      "  config_version: 1\n  interface {\n    linknumber: 0\n  }\n  secauth: on\n  version: 2\n}\n",
  );
  print("Restart corosync and cluster filesystem");
  await exec(["systemctl", "restart", "corosync", "pve-cluster"]);
}

/** As the real program does, it exits with 0 after a refusal. */
async function add(call: Call, print: Print): Promise<void> {
  const { world, node, args, exec, sleep } = call;
  const address = args[1] ?? "";
  const member = world.nodeAt(address);
  if (!args.includes("--force")) {
    if (node.read(AUTHKEY) !== undefined) return print(`* authentication key '${AUTHKEY}' already exists`);
    if (node.db.guests.size > 0) return print("* this host already contains virtual guests");
  }
  node.write("/etc/ssh/sshd_config", "PermitRootLogin yes\n");
  const mayLogIn =
    node.read("/root/.ssh/known_hosts")?.includes(`${address} `) &&
    member?.read(KEYS)?.includes(rootKeyOf(node));
  if (!member || !node.reaches(member) || !mayLogIn) return print("unable to copy ssh ID: exit code 1");
  if (!member.canWrite) return print("An error occurred on the cluster node: cluster not ready - no quorum?");
  for (const [, link] of member.read(MASTER_CONF)?.matchAll(/linknumber: (\d)/g) ?? []) {
    if (!args.includes(`--link${link}`))
      return print(`corosync: link ${link} exists in cluster config but wasn't specified for new node`);
  }
  const conf = (member.read(MASTER_CONF) ?? "")
    .replace(/^}\n/m, `${nodeEntry(call)}}\n`)
    .replace(/(?<=config_version: )\d+/, (version) => `${Number(version) + 1}`);
  member.write(MASTER_CONF, conf);
  for (const one of member.ring) one.expectedVotes = undefined;
  await sleep(1_000);
  print("copy corosync auth key");
  // With another key, it stays out of the ring as it does without UDP.
  node.write(AUTHKEY, worlds.get(world)?.isCorosyncBlocked ? "blocked" : member.read(AUTHKEY));
  node.write(LOCAL_CONF, conf);
  print("stopping pve-cluster service");
  node.stopService("pve-cluster");
  node.write(`/var/lib/pve-cluster/backup/config-${world.seconds}.sql.gz`, dumpOf(node.db));
  world.log.push(`${node.name}: (pvecm deletes the database)`);
  node.db = Object.assign(new Database(), { version: 0, files: new Map([[MASTER_CONF, conf]]) });
  node.durable = node.db.clone();
  await sleep(1_000);
  await exec(["systemctl", "start", "pve-cluster"]);
  print("waiting for quorum...");
  while (!node.canWrite) await sleep(1_000);
  print("waiting for quorum...OK");
  while (worlds.get(world)?.hangsWithQuorum) await sleep(1_000);
  await exec(["pvecm", "updatecerts"]);
  authorize(node, node);
  print(`successfully added node '${node.name}' to cluster.`);
}

/** Only the rows of guests are simulated. */
function dumpOf({ guests, files }: Database): string {
  const hex = (path: string) => Buffer.from(files.get(path) ?? "", "latin1").toString("hex");
  return [...guests].map(([id, { path }]) => `'${id}.conf',X'${hex(path)}'\n`).join("");
}

/** Runs pvecm as `runInUnit` does: its output goes to a file, and the commands of ExecStopPost follow it. */
async function pvecmInUnit(call: Call): Promise<string> {
  const { node, args, exec, sleep } = call;
  const valuesOf = (key: string) => args.flatMap((arg) => arg.split(`--property=${key}`).slice(1));
  const [output = ""] = valuesOf("StandardOutput=append:");
  const pvecm = { ...call, args: args.slice(args.indexOf("pvecm") + 1) };
  await sleep(1_000);
  await (pvecm.args[0] === "add" ? add : create)(pvecm, (line) =>
    node.write(output, `${node.read(output) ?? ""}${line}\n`),
  );
  for (const command of valuesOf("ExecStopPost=")) await exec(command.replace(/^-?"|"$/g, "").split('" "'));
  return "";
}

async function systemctl({ node, args, sleep }: Call): Promise<string | undefined> {
  const [verb = "", unit = ""] = args;
  const state = node.remember(hostState);
  if (verb === "freeze" || verb === "thaw") {
    state.frozen[verb === "freeze" ? "add" : "delete"](unit);
    return "";
  }
  if (/start$/.test(verb) && args.includes("pve-cluster")) state.published = resolve(node);
  if (verb === "restart" && startTimer(node, unit, "OnActiveSec")) return "";
  if (verb === "stop" && unit.startsWith("tailmox-admit-"))
    stopUnit(node, unit.replace(".timer", ".service"));
  if (verb === "stop" && unit === "tailmox-pmxcfs.service" && node.isLocalMode) {
    node.stopService("pve-cluster");
    node.isLocalMode = false;
  }
  if (verb !== "start" || unit !== "tailmox-guard.service") return undefined;
  // It is of the type "oneshot", so systemctl waits for it.
  startUnit(node, unit);
  while (isActive(node, unit)) await sleep(1_000);
  return "";
}

/** The outline of src/membership/rollback/await-join.sh, which await-join.test.ts runs. */
async function awaitJoin({ node, exec, sleep }: Call): Promise<string> {
  const [script, unit] = ["/var/lib/tailmox/await-join", "tailmox-await-join.service"];
  const [, name = "", within] = /^node=(\S+) .*within=(\d+)/m.exec(node.read(script) ?? "") ?? [];
  for (let waited = 0; node.read(`/etc/pve/nodes/${name}/pve-ssl.pem`) === undefined; waited += 5) {
    if (waited >= Number(within) && !node.db.nodeNames.includes(name)) break;
    if (waited >= Number(within) && node.ring.length === 1) {
      await exec(["pvecm", "expected", "1"]);
      await exec(["pvecm", "delnode", name]);
    }
    await sleep(5_000);
  }
  await exec(["systemctl", "disable", unit]);
  for (const path of [`${UNITS}/${unit}`, script]) node.write(path, undefined);
  return "";
}

const digestOf = (text: string) => new Bun.CryptoHasher("sha256").update(text).digest("hex");

const PROGRAMS: Record<string, Program> = {
  systemctl,
  "systemd-run"({ node, args }) {
    const unit = args.find((arg) => arg.startsWith("--unit="))?.slice("--unit=".length);
    if (!args.includes("pvecm")) return undefined;
    startUnit(node, `${unit}.service`, { argv: ["pvecm-in-unit", ...args], properties: new Map() });
    return "";
  },
  "pvecm-in-unit": pvecmInUnit,
  "await-join": awaitJoin,
  pmxcfs({ node }) {
    node.stopped.delete("pve-cluster");
    node.isLocalMode = true;
    return new Promise(() => undefined);
  },
  tailscale({ world, node, args }) {
    const isKnown = worlds.get(world)?.showsLans && routesOf(world).advertised.has(node);
    return args[0] === "debug" && !isKnown ? "{}" : undefined;
  },
  journalctl({ node, args }) {
    const { published } = node.remember(hostState);
    return args.includes("pve-cluster") ? `resolved node name '${node.name}' to '${published}'\n` : undefined;
  },
  pvesh({ node, args: [, path = "", ...options] }) {
    // The tasks of one guest include those that have ended, which the other programs record.
    if (path.endsWith("/tasks") && !options.includes("--vmid"))
      return JSON.stringify(worlds.get(node.world)?.tasks);
    if (!path.endsWith("/startall")) return undefined;
    node.remember(bootState).mustStartGuests = true;
    return "";
  },
  find: ({ node }) =>
    node
      .find("/etc/pve")
      .map((path) => `${digestOf(node.read(path) ?? "")}  ${path}\n`)
      .join(""),
  mkdir({ world, node, args }) {
    if (worlds.get(world)?.hangsWithQuorum && node.ring.length > 1 && args.at(-1)?.startsWith("/etc/pve/"))
      throw new Exit("it hangs", 124);
    return undefined;
  },
  stat: ({ node, args }) => (args.at(-1) === AUTHKEY ? `${node.read(AUTHKEY)?.length}\n` : undefined),
  zgrep: ({ node, args }) => node.read(args.at(-1) ?? ""),
  getent: ({ node, args }) => `${resolve(node, args[1]) ?? ""}\n`,
  date: ({ world }) => `${world.seconds}\n`,
  df: ({ world }) => `Avail\n${worlds.get(world)?.freeBytes}\n`,
  ip({ world, args }) {
    if (worlds.get(world)?.showsLans && !/^-json (?:neigh|route get)/.test(args.join(" "))) return undefined;
    return world.routers.size > 0 && /^(?:neigh|route)$/.test(args[1] ?? "") ? undefined : "";
  },
  ...Object.fromEntries(["ss", "who", "timedatectl", "sshd"].map((name) => [name, () => ""])),
};

export const overrides: Record<string, Program> = Object.fromEntries(
  Object.entries(PROGRAMS).map(([name, program]): [string, Program] => [
    name,
    (call) => (worlds.has(call.world) ? program(call) : undefined),
  ]),
);
