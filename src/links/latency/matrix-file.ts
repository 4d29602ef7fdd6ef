import { oneWayLoss } from "../../host/ping.ts";
import type { LatencyMatrixFile } from "../forecast/matrix.ts";
import type { MeasuredLink, Measurement } from "./measure.ts";

/**
 * Converts a measurement to the format that `--matrix` reads. Loss is calculated per pair, from the pings of both ends.
 * A pair that neither end could measure is left out. A pair that neither pings nor corosync can cross has a loss of 1.
 */
export function matrixFile({ hosts, links }: Measured): LatencyMatrixFile {
  const find = linkFinder(links);
  return {
    schemaVersion: 1,
    hosts: hosts.map(({ name, nodeid }) => ({ name, ...(nodeid !== undefined && { nodeid }) })),
    links: links.flatMap((link) => fileLink(link, find(link.to, link.from))),
  };
}

/** Indexes the links, because searching the list for each pair takes minutes with a few hundred hosts. */
export function linkFinder(
  links: readonly MeasuredLink[],
): (from: string, to: string) => MeasuredLink | undefined {
  const byEnds = new Map(links.toReversed().map((link) => [`${link.from} ${link.to}`, link]));
  return (from, to) => byEnds.get(`${from} ${to}`);
}

/** The part of a measurement that the file contains. */
type Measured = Pick<Measurement, "links"> & {
  readonly hosts: readonly Pick<Measurement["hosts"][number], "name" | "nodeid">[];
};

/** Converts a measurement to CSV, which has no node IDs, paths or ping counts. */
export function matrixCsv(measurement: Measurement): string {
  const rows = matrixFile(measurement).links.map(({ from, to, rttMs, jitterMs, loss }) =>
    [from, to, rttMs, jitterMs ?? "", loss ?? ""].join(","),
  );
  return `${["from,to,rtt_ms,jitter_ms,loss", ...rows].join("\n")}\n`;
}

type FileLink = LatencyMatrixFile["links"][number];

function fileLink(link: MeasuredLink, back: MeasuredLink | undefined): FileLink[] {
  const { from, to, rttMs, mtu, path, knet } = link;
  const common = { from, to, ...(mtu !== undefined && { mtu }), ...(path !== undefined && { path }) };
  if (rttMs) {
    const { sent, lost } = pairLoss(link, back);
    const loss = round(oneWayLoss(sent, lost), 5);
    return [{ ...common, rttMs: round(rttMs.median, 3), jitterMs: round(rttMs.jitter, 3), loss, sent, lost }];
  }
  // Pings may be blocked while corosync is not. corosync then supplies the RTT, but not the loss.
  if (knet?.connected && knet.rttMs !== undefined) return [{ ...common, rttMs: round(knet.rttMs, 3) }];
  // The other end's figures also apply to this direction.
  if (back?.rttMs || link.sent === 0) return [];
  return [{ ...common, rttMs: 0, loss: 1, sent: link.sent, lost: link.lost }];
}

/** Adds up the pings of the ends that got replies. An end that got none may simply not be allowed to ping. */
export function pairLoss(link: MeasuredLink, back: MeasuredLink | undefined): { sent: number; lost: number } {
  const ends = [link, back].filter((end) => end?.rttMs !== undefined);
  const counted = ends.length > 0 ? ends : [link];
  return {
    sent: counted.reduce((sum, end) => sum + (end?.sent ?? 0), 0),
    lost: counted.reduce((sum, end) => sum + (end?.lost ?? 0), 0),
  };
}

function round(value: number, digits: number): number {
  return Number(value.toFixed(digits));
}
