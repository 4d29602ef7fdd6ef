import type { InspectedCluster } from "../../cluster/inspection/inspected.ts";
import { reasonOf } from "../../errors.ts";
import { milliseconds } from "../../format.ts";
import { rttFigures } from "../../host/ping.ts";
import { isShaped } from "../../links/index.ts";
import { parseUplinks } from "../../state/records/bandwidth.ts";
import { NO_UPLINKS, shapeOf, type Uplinks } from "../../state/uplinks.ts";
import type { Check, Finding } from "../finding.ts";

/** Checks the uplinks and their traffic shaping. Only saturation is reported if `tailmox bandwidth` was never used. */
export const bandwidthChecks: readonly Check[] = [saturatedLinks, changedRouters, unshaped];

/** A round trip that exceeds the link's best by this much indicates a queue in front of an uplink. */
const QUEUE_MS = 200;

/** Finds links that are saturated right now. Relayed paths are skipped, because their latency is not comparable. */
function saturatedLinks(facts: InspectedCluster): Finding[] {
  const own = facts.members.find(({ here }) => here);
  const known = knownUplinks(facts);
  const isUsed = typeof known === "string" || Object.keys(known.lines).length > 0;
  return facts.members.flatMap(({ id, name, address }) => {
    const path = own?.tailnet?.peers.find((peer) => peer.address === address)?.path;
    const rttMs = rttFigures(own?.echoes.get(id)?.rttMs ?? [])?.median;
    const best = own?.links?.get(id)?.bestRttMs;
    if (path?.kind !== "direct" || rttMs === undefined || best === undefined || rttMs < best + QUEUE_MS)
      return [];
    const fix = isUsed ? "run tailmox bandwidth measure when the link is idle" : "tailmox bandwidth";
    const what = isUsed
      ? "a link is slower than measured, or other traffic saturates it"
      : "a link is saturated";
    const slow = `the round-trip time to ${name} is ${milliseconds(rttMs)}, up from ${milliseconds(best)} at best: ${what}`;
    return [about([name], slow, fix)];
  });
}

/**
 * A new router suggests another site or another contract. A new public address does not, because those change often.
 */
function changedRouters(facts: InspectedCluster): Finding[] {
  const lines = knownUplinks(facts);
  if (typeof lines === "string") return [];
  return facts.members.flatMap(({ name, uplink: { router } }) => {
    const known = lines.lines[name];
    if (!known?.router || !router || known.router === router) return [];
    const since = `since its uplink speed was ${known.how === "given" ? "entered" : "measured"} on ${known.time.slice(0, 10)}`;
    const what = `the router of ${name} has changed ${since}, so the figures may be out of date`;
    return [about([name], what, `tailmox bandwidth measure ${name}`)];
  });
}

/** If some nodes shape their traffic, all should, because each can only limit what it sends itself. */
function unshaped(facts: InspectedCluster): Finding[] {
  const lines = knownUplinks(facts);
  const asked = facts.members.flatMap(({ name, uplink: { shaping, shaper } }) =>
    shaping === undefined ? [] : [{ name, line: { shaping, shaper } }],
  );
  // This cannot be judged without the uplink speeds.
  if (typeof lines === "string" || lines === NO_UPLINKS || lines.toUnshape) return [];
  if (!asked.some(({ line }) => line.shaping === "ours")) return [];
  // A node updates its own shaper, and reports what prevents that.
  const others = asked
    .filter(({ line }) => !(lines.isShaping && line.shaping === "ours"))
    .filter(({ name, line }) => !isShaped(name, line, lines))
    .map(({ name }) => name);
  if (others.length === 0) return [];
  const unknown = others.filter((name) => shapeOf(name, lines) === undefined);
  const fix =
    unknown.length > 0
      ? "tailmox bandwidth measure, then tailmox bandwidth apply"
      : "tailmox bandwidth apply";
  const what = `a backup on ${others.join(", ")} can slow down the whole cluster: traffic shaping is missing or out of date there`;
  return [about(others, what, fix)];
}

/** Returns the recorded uplinks, or the error message if their file is damaged. */
function knownUplinks({ members }: InspectedCluster): Uplinks | string {
  try {
    return parseUplinks(members.map(({ uplink }) => uplink.known).find((text) => text !== undefined));
  } catch (error) {
    return reasonOf(error);
  }
}

function about(members: readonly string[], what: string, fix: string): Finding {
  const why = "A saturated link slows down every change to /etc/pve, and can make corosync time out.";
  return { id: "line", level: "advice", members, what, why, fix };
}
