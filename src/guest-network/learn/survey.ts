/**
 * Finds out which segments are one LAN. Subnets and even routers' MAC addresses repeat from site to site, so neither
 * proves anything. All nodes therefore ask for their gateways at the same time, each with a random token in its
 * requests, and two segments are one LAN only if a token has travelled from one to the other.
 */

import { randomBytes } from "node:crypto";
import { UserError } from "../../errors.ts";
import { clock } from "../../host/clock.ts";
import type { Reader } from "../../host/host.ts";
import { concurrently } from "../../host/run.ts";
import { askArp, type Question, type Reply } from "./arp.ts";
import { addressesOn, waysInto } from "./devices.ts";
import { deviceWith, gatewayMacOf } from "./nat.ts";
import { type Candidate, distinct, type Guess } from "./segments.ts";
import { isHostOf } from "./subnet.ts";

/** A segment on which a gateway has answered. */
export interface Member extends Guess {
  readonly candidate: Candidate;
  readonly gatewayMacs: readonly string[];
}

interface Asked extends Question, Guess {
  readonly candidate: Candidate;
  readonly token: string;
  /** It is the guess of another segment, and counts only together with that one. */
  readonly isBorrowed: boolean;
}

/** Returns the members of each LAN. Throws E_COMMAND_FAILED or E_NETWORK. */
export async function survey(
  nodes: ReadonlyMap<string, Reader>,
  candidates: readonly Candidate[],
): Promise<Member[][]> {
  const replies = await askTogether(
    nodes,
    candidates.flatMap((one) => questionsOf(one, candidates)),
  );
  const answered = replies.map(withOwnAnswer).filter(({ answers }) => answers.length > 0);
  const own = candidates.flatMap(
    (one) => answered.find((reply) => reply.candidate === one && !reply.isBorrowed) ?? [],
  );
  const borrowed = candidates
    .filter((one) => !own.some(({ candidate }) => candidate === one))
    .flatMap(
      (one) =>
        answered.find((reply) => reply.candidate === one && own.some((other) => haveMet(reply, other))) ?? [],
    );
  let groups: (Asked & Reply)[][] = [];
  for (const reply of [...own, ...borrowed]) {
    // Nodes of one LAN may use different gateways, so every question of the two segments counts.
    const asked = replies.filter(
      ({ candidate, subnet }) => candidate === reply.candidate && subnet === reply.subnet,
    );
    const met = groups.filter((group) => group.some((other) => asked.some((one) => haveMet(one, other))));
    groups = [...groups.filter((group) => !met.includes(group)), [...met.flat(), reply]];
  }
  return groups.map((group) =>
    group.map(({ candidate, subnet, gateway, answers }) => ({
      candidate,
      subnet,
      gateway,
      gatewayMacs: answers.map(({ mac }) => mac).toSorted(),
    })),
  );
}

/** A node that is the gateway does not answer its own request. */
function withOwnAnswer(reply: Asked & Reply): Asked & Reply {
  const { candidate, gateway, isBorrowed } = reply;
  const { name, devices } = candidate.node;
  const device = isBorrowed ? undefined : deviceWith(devices, candidate, gateway);
  return device
    ? { ...reply, answers: [{ address: gateway, mac: gatewayMacOf(name, devices, device) }] }
    : reply;
}

function haveMet(one: Asked & Reply, other: Asked & Reply): boolean {
  if (one.subnet !== other.subnet || one.candidate.vlan !== other.candidate.vlan) return false;
  return one.tokens.includes(other.token) || other.tokens.includes(one.token);
}

function questionsOf(candidate: Candidate, all: readonly Candidate[]): Asked[] {
  if (candidate.isUnfit) return [];
  const { devices, plugs } = candidate.node;
  const addresses = addressesOn(devices, candidate).map(({ address }) => address);
  const fits = ({ subnet }: Guess) =>
    candidate.guesses.some((own) => own.subnet === subnet) ||
    addresses.some((address) => isHostOf(subnet, address)) ||
    (addresses.length === 0 && (candidate.guesses.length === 0 || candidate.guests.length > 0));
  const others = all.flatMap(({ node, vlan, guesses }) =>
    node !== candidate.node && vlan === candidate.vlan ? guesses : [],
  );
  return distinct([...candidate.guesses, ...others.filter(fits)]).map((guess, index) => ({
    ...guess,
    ...waysInto(devices, plugs, candidate),
    candidate,
    from: addresses.find((address) => isHostOf(guess.subnet, address)),
    token: [...randomBytes(6)].map((byte) => byte.toString(16).padStart(2, "0")).join(":"),
    targets: [guess.gateway],
    isBorrowed: index >= candidate.guesses.length,
  }));
}

/** This is long enough for each node to repeat its token while all others listen. */
const OVERLAP_MS = 1_500;

/** Silence proves that two nodes are apart only if they have listened at the same time, so a late node forces a longer try. */
async function askTogether(nodes: ReadonlyMap<string, Reader>, questions: readonly Asked[]) {
  for (const ms of [3_000, 10_000]) {
    const startedMs = clock.monotonic();
    const replies = await concurrently([...nodes], ([name, node]) =>
      askArp(
        node,
        questions.filter(({ candidate }) => candidate.node.name === name),
        ms,
      ),
    );
    // Each node has listened for at least `ms` of the elapsed time.
    if (2 * ms - (clock.monotonic() - startedMs) >= OVERLAP_MS) return replies.flat();
  }
  throw new UserError("E_NETWORK", "could not find out which nodes share a LAN", {
    likely: "a node responded so slowly that the nodes did not listen to each other at the same time",
    fix: "check the nodes' load and their links with tailmox doctor, then run the same command again",
  });
}
