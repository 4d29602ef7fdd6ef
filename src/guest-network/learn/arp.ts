/**
 * Asks for addresses by ARP. The requests come from a packet socket, so they need no address or device of their own,
 * and change nothing on the node (docs/dev/facts/guest-network.md#asking-by-arp).
 */

import type { Reader } from "../../host/host.ts";
import { ASK_ARP } from "../../host/programs.ts";
import { commandFailed, runOrThrow } from "../../host/run.ts";
import { unix } from "../../host/unix-text.ts";
import type { Way } from "./devices.ts";

export interface Question {
  readonly ways: readonly Way[];
  /** The MAC address of the node's bridge. A provider would block a server that sends any other. */
  readonly mac: string;
  /** The node's own address on that LAN. It must never be a guest's, because all listeners would note it with `mac`. */
  readonly from?: string | undefined;
  /** The only MAC address that gets the requests. They are broadcast by default. */
  readonly to?: string;
  /** A value in the form of a MAC address, by which other nodes recognize these requests. */
  readonly token?: string;
  /** Each is an address, or "FIRST+COUNT" for a range. */
  readonly targets: readonly string[];
}

export interface Reply {
  /** Without this, silence means nothing. */
  readonly wasSent: boolean;
  readonly answers: readonly { readonly address: string; readonly mac: string }[];
  /** The tokens of others who asked for the same addresses meanwhile. */
  readonly tokens: readonly string[];
}

/** Repeats all questions at once for `ms`, and listens for at least that long. Throws E_COMMAND_FAILED. */
export async function askArp<Q extends Question>(
  node: Reader,
  questions: readonly Q[],
  ms: number,
): Promise<(Q & Reply)[]> {
  const sockets = questions.flatMap((question) => question.ways.map((way) => ({ question, way })));
  const lines: string[][] = [];
  // A process may have 1,024 open files by default.
  for (let first = 0; first < sockets.length; first += MOST_SOCKETS) {
    const specs = sockets
      .slice(first, first + MOST_SOCKETS)
      .map(({ question, way }) => specOf(question, way));
    const { stdout } = await runOrThrow(node, [...ASK_ARP, String(ms), ...specs], commandFailed(node), {
      timeoutMs: ms + 30_000,
    });
    for (const [, index, rest = ""] of stdout.matchAll(unix(/^(\d+) ([\w.: ]+)$/gm)))
      lines.push([String(first + Number(index)), ...rest.split(" ")]);
  }
  const byQuestion = Map.groupBy(lines, ([index]) => sockets[Number(index)]?.question);
  return questions.map((question) => {
    const of = (wanted: string) => (byQuestion.get(question) ?? []).filter(([, kind]) => kind === wanted);
    return {
      ...question,
      wasSent: of("sent").length > 0,
      answers: of("answer").map(([, , address = "", mac = ""]) => ({ address, mac })),
      tokens: of("token").map(([, , token = ""]) => token),
    };
  });
}

const MOST_SOCKETS = 900;

function specOf({ mac, from, to, token, targets }: Question, { device, vlan }: Way): string {
  const header = [mac, from ?? "0.0.0.0", to ?? "ff:ff:ff:ff:ff:ff", token ?? "00:00:00:00:00:00"];
  return [device, vlan ?? 0, ...header, ...targets].join(",");
}
