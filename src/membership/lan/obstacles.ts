import { loginObstacles } from "../../cluster/access/root-login.ts";
import type { Cluster } from "../../cluster/cluster.ts";
import { obstacleOf, problemsOf, UserError } from "../../errors.ts";
import { programFor } from "../../host/program.ts";
import { parseSections, sectionAt } from "../../pve/corosync/conf.ts";
import type { ClusterStatus } from "../../pve/types.ts";
import { assertFit } from "../../tailnet/cli/fit.ts";
import { readTailnet } from "../../tailnet/cli/tailnet.ts";
import { linkEdits } from "../steps/link-edits.ts";
import { readLinksDown } from "../steps/move-links.ts";
import { localRisks } from "../up/check-host.ts";
import { assertNotLockedOut } from "../up/lockout.ts";
import { assertServiceCan } from "../up/service.ts";
import { usableKey } from "../up/tailscale.ts";
import type { UpOptions } from "../up/types.ts";
import { hasHostsTemplate, storageRisks } from "../up/warnings.ts";
import { assertWebPossible } from "../up/web.ts";
import { cannotMove, type LanNode, type MovingNode, notWhole } from "./nodes.ts";

// Whatever prevents a LAN move. These checks only read, and return their findings instead of throwing them, so that
// one run reports everything, on all nodes, before Tailscale is installed or anybody is asked to log in.

type Obstacles = readonly (UserError | undefined)[];

/** The obstacles that corosync's state and its configuration show, in either direction. */
export async function clusterObstacles(status: ClusterStatus, conf: string): Promise<Obstacles> {
  const totem = sectionAt(parseSections(conf), "totem")?.keys;
  const [transport = "knet", version] = [totem?.get("transport"), totem?.get("ip_version")];
  const unsupported = (line: string, likely: string) =>
    new UserError("E_LAN_CLUSTER", `${cannotMove(status)}: corosync.conf contains "${line}"`, {
      likely,
      fix: "delete that line, and restart corosync on all nodes at the same time",
    });
  const trial = { number: 0, addresses: new Map(status.members.map(({ name }) => [name, "192.0.2.1"])) };
  return [
    notWhole(status),
    transport === "knet"
      ? undefined
      : unsupported(`transport: ${transport}`, "only knet can change its links while it runs"),
    version === "ipv6"
      ? unsupported("ip_version: ipv6", "tailmox uses the tailnet's IPv4 addresses")
      : undefined,
    await obstacleOf(() => linkEdits(conf, [trial])),
  ];
}

/** A second link can be down for months without anybody noticing. */
export async function linkObstacle(status: ClusterStatus, conf: string, nodes: readonly LanNode[]) {
  const [down] = await readLinksDown(
    nodes.map(({ host }) => host),
    conf,
  );
  if (down === undefined) return undefined;
  return new UserError("E_LAN_CLUSTER", `${cannotMove(status)}: ${down}`, {
    likely:
      "its cable, switch or address has failed. During the move, the cluster relies on each link in turn",
    fix: "repair the link (corosync-cfgtool -n shows its state on each node), then run the same command again",
  });
}

/** The obstacles on these nodes. `inTailnet` has those that are logged in already. With `isStaged`, all have tailmox. */
export async function nodeObstacles(
  { here }: Cluster,
  nodes: readonly MovingNode[],
  inTailnet: readonly { readonly name: string; readonly address: string }[],
  options: UpOptions,
  isStaged: boolean,
): Promise<Obstacles> {
  const onEach = nodes.map(async ({ name, host }) => {
    const tailnet = await readTailnet(host);
    const status =
      tailnet.kind === "answers" && tailnet.status.state === "Running" ? tailnet.status : undefined;
    const checks = [
      () => status && assertFit(tailnet, options),
      () => hasHostsTemplate(host),
      () => !isStaged && host !== here && programFor(host),
      () => assertWebPossible(host, name, status, options.web),
      () => status && options.service !== undefined && assertServiceCan(host, status, options.service),
    ];
    return (await Promise.all(checks.map(obstacleOf))).flatMap((error) => onNode(name, error));
  });
  return [
    ...(await lockouts(nodes, inTailnet)),
    ...(await Promise.all(onEach)).flat(),
    inTailnet.length < nodes.length ? await obstacleOf(() => usableKey(options)) : undefined,
  ];
}

/** Names the node in each problem of an error that speaks of "this host". */
export function onNode(name: string, error: UserError | undefined): UserError[] {
  return (error ? problemsOf(error) : []).map(
    (one) => new UserError(one.code, `${name}: ${one.message}`, one),
  );
}

/** The access over the tailnet can be checked only once all nodes are in it. */
export async function lockouts(
  nodes: readonly MovingNode[],
  inTailnet: readonly { readonly name: string; readonly address: string }[],
): Promise<Obstacles> {
  const found = await Promise.all(
    nodes.map(async ({ name, host, own }) => {
      // The move and its way back reach the nodes over the LAN.
      const onLan = nodes.map((node) => ({ name: node.name, address: node.lan.published }));
      const peers = [...onLan, ...(inTailnet.length === nodes.length ? inTailnet : [])].filter(
        (peer) => peer.name !== name,
      );
      const identity = { node: name, resolvesTo: own.facts.resolvesTo };
      const self = inTailnet.length === nodes.length ? inTailnet.find((one) => one.name === name) : undefined;
      const sources = inTailnet.flatMap((one) => (one === self ? [] : one.address));
      return [
        await obstacleOf(() => assertNotLockedOut(host, host, identity, peers)),
        ...(self ? await loginObstacles(host, { ...self, sources }) : []),
      ];
    }),
  );
  return found.flat();
}

/** The risks of a move onto the tailnet that have not been accepted. */
export async function risksOf(
  { here }: Cluster,
  status: ClusterStatus,
  nodes: readonly MovingNode[],
  { acceptRisks }: UpOptions,
): Promise<UserError[]> {
  const names = status.members.map(({ name }) => ({ name, address: "its tailnet address", dnsName: "" }));
  const risks = [
    ...nodes.flatMap(({ name, own }) => localRisks(own.facts, name)),
    ...(await storageRisks(here, names)),
  ];
  return risks.flatMap(({ name, error }) => (acceptRisks.includes(name) ? [] : [error]));
}
