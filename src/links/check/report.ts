import { commonCode, type Finding, type Obstacle } from "../../cluster/peers.ts";
import type { ErrorCode } from "../../errors.ts";
import { alignColumns, milliseconds } from "../../format.ts";
import type { TcpAnswer } from "../../host/host.ts";
import { rttFigures } from "../../host/ping.ts";
import type { Phase } from "../../host/ui.ts";
import { formatPath, type Path } from "../../tailnet/cli/tailnet.ts";
import type { LocalEnd, ReachedPeer } from "./probe.ts";
import type { UdpResult } from "./udp.ts";

/** The measurements for one peer. Times are in ms, and are null if there was no reply. */
interface PeerReport {
  readonly name: string;
  readonly address: string;
  readonly node: string | null;
  readonly pve: string | null;
  readonly path: Path;
  readonly echoes: { readonly sent: number; readonly lost: number };
  readonly rttMs: { readonly median: number; readonly p95: number; readonly max: number } | null;
  readonly jitterMs: number | null;
  /** The largest tested packet size that got through unfragmented. */
  readonly mtu: number | null;
  readonly tcp: Readonly<Record<string, TcpAnswer["kind"]>>;
  readonly udp: UdpResult | null;
  readonly clock: { readonly aheadMs: number; readonly accuracyMs: number } | null;
  readonly obstacles: readonly Obstacle[];
  readonly unproven: readonly Obstacle[];
  readonly warnings: readonly Finding[];
}

/** The `result` of `tailmox check --json`. */
export interface CheckReport {
  readonly node: string;
  readonly address: string;
  readonly tag: string;
  readonly verdict: "ok" | "failed" | "unproven";
  /** The code of the failed checks, or else of the incomplete ones. It is null if all passed. */
  readonly code: ErrorCode | null;
  readonly peers: readonly PeerReport[];
  /** The warnings about this host itself. */
  readonly warnings: readonly Finding[];
}

export function describeCheck(
  own: LocalEnd,
  peers: readonly ReachedPeer[],
  warnings: readonly Finding[],
): CheckReport {
  const failed = peers.flatMap(({ reach }) => reach.obstacles);
  const unproven = peers.flatMap(({ reach }) => reach.unproven);
  return {
    node: own.node,
    address: own.address,
    tag: own.tag,
    verdict: outcomeOf(peers).verdict,
    code: commonCode(failed.length > 0 ? failed : unproven) ?? null,
    peers: peers.map(describePeer),
    warnings,
  };
}

/** A one-line summary for all peers. */
interface Outcome {
  readonly verdict: CheckReport["verdict"];
  readonly message: string;
}

export function outcomeOf(peers: readonly ReachedPeer[]): Outcome {
  const names = (of: readonly ReachedPeer[]) => of.map(({ node }) => node.name).join(", ");
  const bad = peers.filter(({ reach }) => reach.obstacles.length > 0);
  if (bad.length > 0) return { verdict: "failed", message: `cannot form a cluster with ${names(bad)}` };
  const open = peers.filter(({ reach }) => reach.unproven.length > 0);
  if (open.length > 0) return { verdict: "unproven", message: `could not test UDP to ${names(open)}` };
  const distances = peers.map(({ node, reach }) => {
    return `${node.name} ${milliseconds(rttFigures(reach.echoes.rttMs)?.median)}`;
  });
  return { verdict: "ok", message: `${distances.join(", ")}; all network checks passed` };
}

/** Ends a phase with the outcome. An incomplete check is not shown as a failure. */
export function showOutcome(
  phase: Pick<Phase, "ok" | "absent" | "warn">,
  { verdict, message }: Outcome,
): void {
  if (verdict === "ok") phase.ok(message);
  else if (verdict === "unproven") phase.absent(message);
  else phase.warn(message);
}

function describePeer({ node, reach }: ReachedPeer): PeerReport {
  const { echoes, clock } = reach;
  const rtt = rttFigures(echoes.rttMs);
  return {
    name: node.name,
    address: node.address,
    node: reach.node ?? null,
    pve: reach.pve ?? null,
    path: reach.path,
    echoes: { sent: echoes.sent, lost: echoes.sent - echoes.rttMs.length },
    rttMs: rtt ? { median: rtt.median, p95: rtt.p95, max: rtt.max } : null,
    jitterMs: rtt?.jitter ?? null,
    mtu: reach.packets.largest ?? null,
    tcp: Object.fromEntries([...reach.ports].map(([port, { kind }]) => [port, kind])),
    udp: reach.kind === "tried" ? reach.udp : null,
    clock: clock ?? null,
    obstacles: reach.obstacles,
    unproven: reach.unproven,
    warnings: reach.warnings,
  };
}

/** Formats the findings for `up`, which shows the table only if a check failed or was incomplete. */
export function preflightError(peers: readonly ReachedPeer[]): string[] {
  const isWell = outcomeOf(peers).verdict === "ok";
  return isWell ? peers.flatMap(findingLines) : preflightTable(peers);
}

/** Formats one row per peer, within 74 columns, followed by the findings with the worst first. */
export function preflightTable(peers: readonly ReachedPeer[]): string[] {
  // A cluster does not need port 443, so its column appears only if a peer serves the web interface there.
  const served = peers.some(({ reach }) => reach.ports.get(443)?.kind === "open");
  const head = [
    "peer",
    "path",
    "RTT",
    "jitter",
    "loss",
    "MTU",
    "icmp",
    "22",
    ...(served ? ["443"] : []),
    "8006",
  ];
  const table = (hasRegions: boolean) => [
    [...head, "udp 5405-12"],
    ...peers.map(({ node, reach }) => row(node.name, reach, served, hasRegions)),
  ];
  return ["", ...fitted(table(true), table(false)), ...peers.flatMap(findingLines), ""];
}

function findingLines({ node, reach }: ReachedPeer): string[] {
  return [
    ...reach.obstacles.flatMap((one) => formatFinding(node.name, one)),
    ...reach.unproven.flatMap((one) => formatFinding(node.name, one, "--")),
    ...reach.warnings.flatMap((one) => formatFinding(node.name, one)),
  ];
}

export function formatFinding(name: string, { what, likely, fix }: Finding, mark = "!!"): string[] {
  return [`${mark} ${name}  ${what}`, `   Likely: ${likely}`, `   Fix: ${fix}`];
}

function row(name: string, reach: ReachedPeer["reach"], served: boolean, hasRegion: boolean): string[] {
  if (reach.kind !== "tried") return [name, reach.kind === "offline" ? "offline" : "no reply"];
  const { path, echoes, packets, ports, udp } = reach;
  const rtt = rttFigures(echoes.rttMs);
  const lost = 1 - echoes.rttMs.length / echoes.sent;
  return [
    name,
    path.kind === "DERP" && !hasRegion ? "DERP" : formatPath(path),
    milliseconds(rtt?.median),
    milliseconds(rtt?.jitter),
    `${Math.round(lost * 100)} %`,
    packets.largest === undefined ? "?" : String(packets.largest),
    echoes.rttMs.length > 0 ? "ok" : "!!",
    portMark(ports.get(22)),
    ...(served ? [ports.get(443)?.kind === "open" ? "ok" : "-"] : []),
    portMark(ports.get(8006)),
    UDP_LABELS[udp.kind],
  ];
}

const UDP_LABELS = { "both ways": "both ways", lost: "!! blocked", unproven: "untested" } as const;

function portMark(answer: TcpAnswer | undefined): string {
  return answer?.kind === "open" ? "ok" : "!!";
}

/** The report adds a margin of 6 columns. */
const WIDTH = 74;

/**
 * Narrows a table that is too wide. It drops padding first, then the DERP region (a finding repeats it), then the ends
 * of names.
 */
function fitted(rows: readonly string[][], bare: readonly string[][]): string[] {
  const tries = [alignColumns(rows), alignColumns(rows, 1), alignColumns(bare, 1)];
  const fits = tries.find((lines) => widest(lines) <= WIDTH);
  if (fits) return fits;
  const nameWidth = Math.max(
    6,
    widest(rows.map(([name = ""]) => name)) - (widest(alignColumns(bare, 1)) - WIDTH),
  );
  const cut = (name: string) => (name.length <= nameWidth ? name : `${name.slice(0, nameWidth - 1)}~`);
  return alignColumns(
    bare.map(([name = "", ...cells]) => [cut(name), ...cells]),
    1,
  );
}

function widest(lines: readonly string[]): number {
  return Math.max(...lines.map((line) => line.length));
}
