import { reasonOf } from "../../errors.ts";
import { milliseconds } from "../../format.ts";
import { rttFigures } from "../../host/ping.ts";
import { isShaped } from "../../links/bandwidth/shaper.ts";
import type { ClusterFacts } from "../../pve/probes.ts";
import { parseUplinks } from "../../pve/state/bandwidth.ts";
import { NO_UPLINKS, type Uplinks } from "../../pve/uplinks.ts";
import type { Check, Finding } from "../finding.ts";

/** What no longer fits the members' lines: nothing but full ones on a cluster that never used `tailmox bandwidth`. */
export const lineChecks: readonly Check[] = [fullLines, movedHosts, unshared];

/** A round trip that is so much longer than the best of this link: a queue stands before a line. */
const QUEUE_MS = 200;

/** Lines that are full right now. Only direct paths: by a relay the way itself is another one. */
function fullLines(facts: ClusterFacts): Finding[] {
  const own = facts.members.find(({ here }) => here);
  const isUsed = knownLines(facts) !== NO_UPLINKS;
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

/** Another router means another place, or another contract; addresses of homes change without either. */
function movedHosts(facts: ClusterFacts): Finding[] {
  const lines = knownLines(facts);
  if (typeof lines === "string") return [];
  return facts.members.flatMap(({ name, line: { router } }) => {
    const known = lines.lines[name];
    if (!known?.router || !router || known.router === router) return [];
    const since = `since its uplink speed was ${known.how === "given" ? "entered" : "measured"} on ${known.time.slice(0, 10)}`;
    const what = `the router of ${name} has changed ${since}, so the figures may be out of date`;
    return [about([name], what, `tailmox bandwidth measure ${name}`)];
  });
}

/** Where some members share their lines, all should: each protects only what it sends itself. */
function unshared(facts: ClusterFacts): Finding[] {
  const lines = knownLines(facts);
  const asked = facts.members.flatMap(({ name, line: { shaping, shaper } }) =>
    shaping === undefined ? [] : [{ name, line: { shaping, shaper } }],
  );
  // Without the figures nobody can tell.
  if (typeof lines === "string" || lines === NO_UPLINKS) return [];
  if (!asked.some(({ line }) => line.shaping === "ours")) return [];
  const others = asked.filter(({ name, line }) => !isShaped(name, line, lines)).map(({ name }) => name);
  if (others.length === 0) return [];
  const unknown = others.filter((name) => lines.lines[name] === undefined);
  const fix =
    unknown.length > 0
      ? "tailmox bandwidth measure, then tailmox bandwidth apply"
      : "tailmox bandwidth apply";
  const what = `a backup on ${others.join(", ")} can slow down the whole cluster: traffic shaping is missing or out of date there`;
  return [about(others, what, fix)];
}

/** What is wrong with the file, where it is damaged. */
function knownLines({ members }: ClusterFacts): Uplinks | string {
  try {
    return parseUplinks(members.map(({ line }) => line.known).find((text) => text !== undefined));
  } catch (error) {
    return reasonOf(error);
  }
}

function about(members: readonly string[], what: string, fix: string): Finding {
  const why = "A saturated link slows down every change to /etc/pve, and can make corosync time out.";
  return { id: "line", level: "advice", members, what, why, fix };
}
