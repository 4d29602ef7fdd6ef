import { UserError } from "../errors.ts";
import { clock } from "../host/clock.ts";
import { gather, type Probe } from "../host/gather.ts";
import type { Host, HostKey, Reader } from "../host/host.ts";
import { parseStatus } from "../tailnet/cli/tailnet.ts";
import { parseCorosyncConf } from "./corosync/conf.ts";
import { file, probesFor } from "./node-probes.ts";
import { type ClusterFacts, factsOf, type NodeFacts, type OtherHost } from "./probes.ts";
import { connect, knownHostsFile, parseKnownHost } from "./ssh.ts";
import { sameName } from "./types.ts";

/** The facts, and root's shell on each member that was reached. */
export interface Inspection {
  readonly facts: ClusterFacts;
  readonly shells: ReadonlyMap<string, Host>;
}

export interface InspectOptions {
  /** For all of it; what has not answered by then is unknown. */
  readonly withinMs: number;
  /** Tries ports, too, looks for loss, and around: some 3 s, and not for every few seconds. */
  readonly isThorough?: boolean;
}

const CONF = "/etc/corosync/corosync.conf";

/** Asks all members at once, each by one command. Undefined when this host is in no cluster. Changes nothing. */
export async function inspectCluster(here: Host, options: InspectOptions): Promise<Inspection | undefined> {
  const started = clock.monotonic();
  // Of the disk, and never of /etc/pve, which may hang.
  const [text, uname] = await Promise.all([here.text(CONF), here.run(["uname", "-n"])]);
  const node = uname.stdout.trim().split(".")[0] ?? "";
  const conf = parseCorosyncConf(text ?? "");
  if (!conf) return undefined;
  const nodes = [...conf.nodes].sort((a, b) => a.id - b.id);
  const keys = readHostKeys(
    here,
    nodes.map(({ name }) => name),
  );
  const leftMs = () => Math.round(Math.max(LEAST_MS, options.withinMs - (clock.monotonic() - started)));
  const around = options.isThorough
    ? lookAround(here, new Set(nodes.flatMap(({ links }) => [...links.values()])), leftMs)
    : undefined;
  const seen = await Promise.all(
    nodes.map(async ({ name, id, links }) => {
      const member = { name, id, address: links.get(0) ?? "", here: sameName(name, node) };
      const shell = member.here ? here : await connect(here, { ...member, key: (await keys).get(name) });
      const others = nodes.filter((node) => node.id !== id);
      const probes = morePatient(probesFor(name, others, options.isThorough === true), options.withinMs);
      let isShutOut = false;
      const ask = async (ms: number) => {
        if (!shell) return undefined;
        const run: Reader["run"] = async (argv, limits) => {
          const said = await shell.run(argv, limits);
          isShutOut = said.exitCode === 255 && said.stderr.includes("Permission denied");
          return said;
        };
        return gather({ run }, probes, ms);
      };
      const first = await ask(leftMs());
      // Where this host itself is so busy that it has not even read a file of its disk, late is better than never.
      const isBusy = member.here && first?.answers.get("conf") === undefined;
      const answers = (isBusy ? await ask(BUSY_MS) : undefined) ?? first;
      const why = isShutOut ? "shut out" : leftMs() > LEAST_MS ? "refused" : "late";
      const silent: NodeFacts["silent"] = answers ? undefined : why;
      return { shell: answers && shell, facts: { ...factsOf(member, answers), silent } };
    }),
  );
  const own = seen.find(({ facts }) => facts.here);
  if (own && !own.shell) {
    throw new UserError("E_COMMAND_FAILED", `the health checks on ${node} itself returned no result`, {
      likely: "the node is overloaded, or perl does not work on it",
      fix: "tailmox doctor --verbose shows the commands that were run",
    });
  }
  const others = await around;
  return {
    facts: { name: conf.clusterName, members: seen.map(({ facts }) => facts), ...(others && { others }) },
    shells: new Map(seen.flatMap(({ shell, facts }) => (shell ? [[facts.name, shell] as const] : []))),
  };
}

/** The same of a host in no cluster, which is known by its address in the tailnet. Changes nothing. */
export async function inspectHost(here: Host, withinMs: number): Promise<ClusterFacts> {
  const name = (await here.run(["uname", "-n"])).stdout.trim().split(".")[0] ?? "";
  const gathered = await gather(here, morePatient(probesFor(name, [], false), withinMs), withinMs);
  const facts = factsOf({ name, id: 0, address: "", here: true }, gathered);
  const member = { ...facts, address: facts.tailnet?.self.address ?? "", silent: undefined };
  return { name: "", members: [member] };
}

/**
 * Other Proxmox hosts of the tailnet that have a tag of this one: which cluster they are in, where root's key gets in.
 * Nobody else is asked: a server that shuts out whoever fails to log in would shut out this host, each time doctor runs.
 */
export async function lookAround(
  here: Host,
  listed: ReadonlySet<string>,
  leftMs: () => number,
): Promise<OtherHost[]> {
  const { stdout } = await here.run(["tailscale", "status", "--json"], { timeoutMs: 3_000 });
  const tailnet = parseStatus(stdout);
  const ownTags = tailnet?.self.tags ?? [];
  const near = (tailnet?.peers ?? []).filter(
    ({ online, tags }) => online && tags.some((tag) => ownTags.includes(tag)),
  );
  const found = await Promise.all(
    near.map(async ({ name, address = "" }): Promise<OtherHost[]> => {
      if (address === "" || listed.has(address)) return [];
      if ((await here.tryTcp(address, WEB_PORT, 2_000)).kind !== "open") return [];
      const shell = await connect(here, { name, address });
      const read = shell && (await gather(shell, { conf: file(CONF) }, leftMs()));
      return read ? [{ name, address, conf: read.answers.get("conf")?.stdout }] : [];
    }),
  );
  return found.flat();
}

/** Of pveproxy (docs/facts/proxmox.md#ports-and-services). */
const WEB_PORT = 8006;

const BUSY_MS = 10_000;

/** Each question has its own limit, made for a look of 8 s; whoever waits longer wants longer ones. */
function morePatient(probes: Readonly<Record<string, Probe>>, withinMs: number): Record<string, Probe> {
  const times = Math.max(1, withinMs / 8_000);
  return Object.fromEntries(
    Object.entries(probes).map(([name, { argv, seconds }]) => [name, { argv, seconds: seconds * times }]),
  );
}

/** For a question that is asked when the time is almost over. */
const LEAST_MS = 300;

/** The host key of each member, as Proxmox keeps it (docs/facts/proxmox.md#ssh-between-members). */
async function readHostKeys(here: Reader, names: readonly string[]): Promise<Map<string, HostKey>> {
  const probes = Object.fromEntries(names.map((name) => [name, file(knownHostsFile(name), 1)]));
  const answers = (await gather(here, probes, 5_000))?.answers;
  return new Map(
    names.flatMap((name) => {
      const key = parseKnownHost(answers?.get(name)?.stdout ?? "", name);
      return key ? [[name, key] as const] : [];
    }),
  );
}
