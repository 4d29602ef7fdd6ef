import { messageOf } from "../../errors.ts";
import { readHostsManager } from "../../host/cloud-init.ts";
import { BACKUPS, type Host, type Reader } from "../../host/host.ts";
import { poll } from "../../host/run.ts";
import type { Step } from "../../host/step.ts";
import { editHosts, type HostsEntry, namesForNode, namesOfAll } from "../../pve/hosts-file.ts";
import { readMembership } from "../../pve/membership.ts";
import { syncDisk } from "../../pve/publish-address.ts";
import { type ClusterNode, sameName } from "../../pve/types.ts";
import { counted } from "../import/format.ts";
import { hostsTemplate, writeHosts } from "./hosts-file.ts";
import type { JoinLock } from "./join-cluster.ts";

interface NamesEverywhereSpec {
  readonly node: string;
  readonly dnsName: string;
  readonly address: string;
  /** The members that were seen to lack them; absent in a join, where all do. */
  readonly lackedBy?: readonly string[] | undefined;
  readonly reach: ReachNode;
  /** After a join still this host's: two joiners must not edit one file at the same moment. */
  readonly turn: Pick<JoinLock, "release">;
}

/** Root's shell on a member, or in words why there is none. */
export type ReachNode = (member: ClusterNode) => Promise<Host | string>;

/** After a join: every member knows the name of this host, and this host the names of all that are members now. */
export function namesEverywhere(spec: NamesEverywhereSpec): Step {
  return {
    name: "node names",
    title: `add ${spec.node} to /etc/hosts on ${spec.lackedBy?.join(", ") ?? "the other nodes"}`,
    usually: "usually 2-5 s",
    // What stands on the others is seen only when they are reached.
    check: async () => spec.lackedBy?.length === 0,
    do: async (host) => {
      try {
        return await host.change(
          { what: "update /etc/hosts on all nodes", undo: `the backups in ${BACKUPS}` },
          () => spread(host, spec),
        );
      } finally {
        await spec.turn.release().catch(() => undefined);
      }
    },
  };
}

async function spread(host: Host, { node, dnsName, address, reach }: NamesEverywhereSpec): Promise<string> {
  const members = await membersOf(host);
  await distributeNames(host, () => namesOfAll({ name: node, address, dnsName }, members));
  const others = members.filter(({ name }) => !sameName(name, node));
  const missed = await Promise.all(
    others.map(async (member) => {
      const trouble = await nameOn(member, members, reach);
      return trouble === undefined ? [] : [`${member.name} (${trouble})`];
    }),
  );
  const left = missed.flat();
  const done = `updated on ${others.length - left.length} of ${counted(others.length, "other node")}`;
  return left.length === 0 ? done : `${done}; run tailmox up later on ${left.join(", ")}`;
}

async function membersOf(host: Host): Promise<readonly ClusterNode[]> {
  // pmxcfs has just been replaced: it may need a moment.
  const members = await poll(10_000, 500, async () => {
    const place = await readMembership(host).catch(() => undefined);
    return place?.kind === "member" ? place.cluster.members : undefined;
  });
  return members ?? [];
}

/** undefined when the member knows all names now; else why not. */
async function nameOn(
  member: ClusterNode,
  members: readonly ClusterNode[],
  reach: ReachNode,
): Promise<string | undefined> {
  if (member.away) return "offline on purpose";
  try {
    const shell = await reach(member);
    if (typeof shell === "string") return shell;
    await distributeNodeNames(shell, member, members);
    // With the new host's ssh key, by which this member asks it after a power cut (src/membership/steps/corosync-order.ts).
    await shell.change({ what: "sync", undo: "nothing" }, syncDisk);
    return undefined;
  } catch (error) {
    return messageOf(error);
  }
}

/**
 * The other members that were seen not to know all names: a run was cut off between join and names, or did not reach
 * them. Who cannot be asked is not among them.
 */
export async function whoLacksNames(
  node: string,
  members: readonly ClusterNode[],
  reach: ReachNode,
): Promise<string[]> {
  const others = members.filter(({ name, online }) => online && !sameName(name, node));
  const lacking = await Promise.all(
    others.map(async (member) => ((await lacksNames(member, members, reach)) ? [member.name] : [])),
  );
  return lacking.flat();
}

async function lacksNames(
  member: ClusterNode,
  members: readonly ClusterNode[],
  reach: ReachNode,
): Promise<boolean> {
  const shell = await reach(member);
  const text = typeof shell === "string" ? undefined : await hostsOf(shell).catch(() => undefined);
  return text !== undefined && editHosts(text, namesForNode(text, member, members)) !== text;
}

/** A member knows the names of these members afterwards, and of no others by tailmox's own lines. */
export function distributeNodeNames(
  shell: Host,
  member: ClusterNode,
  members: readonly ClusterNode[],
): Promise<void> {
  return distributeNames(shell, (text) => namesForNode(text, member, members));
}

/** /etc/hosts, and the template that cloud-init writes it from at each boot. */
export async function distributeNames(
  host: Host,
  namesFor: (text: string) => readonly HostsEntry[],
): Promise<void> {
  const [text, manager] = await Promise.all([hostsOf(host), readHostsManager(host)]);
  const entries = namesFor(text);
  if (editHosts(text, entries) !== text) await writeHosts(host, text, entries);
  if (manager.kind !== "template") return;
  const template = hostsTemplate({ entries });
  if (!(await template.check(host))) await template.do(host, () => undefined);
}

async function hostsOf(host: Reader): Promise<string> {
  return (await host.text("/etc/hosts")) ?? "";
}
