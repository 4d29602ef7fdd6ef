import { describe, expect, test } from "bun:test";
import { closedGate } from "../../../../src/host/gate.ts";
import { openHost } from "../../../../src/host/host.ts";
import { noJournal } from "../../../../src/host/log.ts";
import { unanswered } from "../../../../src/links/discovery/contact.ts";
import {
  FOUNDERS_SETTINGS,
  PROXMOX_DEFAULTS,
  type TotemSettings,
} from "../../../../src/links/forecast/timers.ts";
import {
  assertNotRed,
  forecastResult,
  formatForecast,
  previewJoin,
  startMemberProbe,
} from "../../../../src/membership/up/forecast.ts";
import type { Risk } from "../../../../src/membership/up/types.ts";
import type { ClusterStatus } from "../../../../src/pve/types.ts";
import { known, WELL } from "./known-peer.ts";
import { OPTIONS, silentProgress } from "./options.ts";

const SELF = { name: "pve9", address: "100.64.0.9" };
const ui = { progress: silentProgress, journal: noJournal };

interface Given {
  readonly members?: number;
  readonly timers?: TotemSettings;
  /** Echoes of 20 from here to each member that do not come back. */
  readonly lost?: number;
  /** Round trips between the members, by `from to`; default 90 ms, undefined: silence. */
  readonly between?: Readonly<Record<string, number | undefined>>;
  /** What corosync says of its links where echoes are silent. */
  readonly knet?: "up" | "down" | "not told";
  readonly resources?: string;
  /** Members that let this host in. */
  readonly shells?: readonly string[];
  /** The members began to measure before the join was decided. */
  readonly ahead?: boolean;
  /** The last of them has joined since. */
  readonly joined?: boolean;
}

/** A join into a cluster of pve1, pve2, ... with ids 10, 20, ..., all 90 ms apart. */
async function preview({ members: count = 2, timers = FOUNDERS_SETTINGS, lost = 0, ...given }: Given = {}) {
  const { between = {}, knet = "up", resources, shells = ["pve1", "pve2", "pve3"] } = given;
  const members = Array.from({ length: count }, (_, place) => ({
    name: `pve${place + 1}`,
    id: 10 * (place + 1),
    link0: `100.64.0.${place + 1}`,
    votes: 1,
    published: undefined,
    online: true,
  }));
  const cluster: ClusterStatus = {
    name: "tailmox",
    quorate: true,
    expectedVotes: count,
    presentVotes: count,
    members,
    qdevice: false,
  };
  const before = { ...cluster, members: members.slice(0, given.joined ? -1 : undefined) };
  const keys = Object.entries(timers).map(([key, value]) => `  ${key}: ${value}\n`);
  const files = new Map([["/etc/pve/corosync.conf", `totem {\n${keys.join("")}}\n`]]);
  if (resources !== undefined) files.set("/etc/pve/ha/resources.cfg", resources);
  let pinging = 0;
  const peers = members.map(({ name, link0 }) => {
    const rttMs = Array.from({ length: 20 - lost }, () => 90);
    const shell = openHost(
      {
        name,
        text: async (path) => files.get(path),
        list: async () => [],
        write: () => Promise.reject(new Error("nothing may be written")),
        remove: () => Promise.reject(new Error("nothing may be removed")),
        run: async (argv, options) => {
          const isPing = argv.includes("ping") && !argv.includes("tailscale");
          const addresses = isPing ? (options?.input ?? "") : "";
          if (isPing && argv.includes("-i") && !argv.includes("-M")) pinging += 1;
          const heard = addresses.split("\n").flatMap((address) => {
            const to = members.find((member) => member.link0 === address)?.name;
            const key = `${name} ${to}`;
            const ms = key in between ? between[key] : 90;
            return to === undefined || ms === undefined ? [] : echoes(address, ms);
          });
          const stats = members
            .filter((member) => member.name !== name)
            .map(
              ({ id }) => `stats.knet.node${id}.link0.connected (u8) = ${knet === "up" ? 1 : 0}
stats.knet.node${id}.link0.latency_ave (u32) = 80000
stats.knet.node${id}.link0.latency_samples (u32) = 9`,
            );
          const stdout =
            argv[0] === "corosync-cmapctl" && knet !== "not told" ? stats.join("\n") : heard.join("\n");
          return { argv, stdout, stderr: "", exitCode: 0, timedOut: false, durationMs: 1 };
        },
      },
      closedGate,
      noJournal,
    );
    return known(name, link0, {
      reach: { ...WELL, echoes: { sent: 20, rttMs } },
      contact: { ...unanswered(), ...(shells.includes(name) && { shell }) },
    });
  });
  const met = peers.map((one) => {
    const member = { ...one, peer: { ...one.peer, verdict: { kind: "member", cluster: before } as const } };
    return given.ahead ? startMemberProbe(member) : one;
  });
  const context = await previewJoin(cluster, SELF, met, ui);
  return { ...context, pinging };
}

function echoes(address: string, ms: number): string[] {
  return Array.from(
    { length: 16 },
    (_, seq) => `64 bytes from ${address}: icmp_seq=${seq + 1} ttl=64 time=${ms} ms`,
  );
}

describe("a join", () => {
  test("is forecast with the current timeouts, in two short sentences if all is well", async () => {
    const context = await preview();
    expect(formatForecast(context)).toBe(
      "With 3 nodes, one may fail. A configuration change takes about 0.3 s.",
    );
    expect(forecastResult(context)).toMatchObject({ verdict: "green", rotationMs: 135, fewestProbes: 20 });
    expect(() => assertNotRed(context, { ...OPTIONS, dryRun: false })).not.toThrow();
  });

  test("of a second host warns that both nodes are needed for quorum", async () => {
    const words = formatForecast(await preview({ members: 1 }));
    expect(words).toStartWith("With 2 nodes, the cluster loses quorum while either is offline");
  });

  test("recommends a longer measurement if there are too few probes", async () => {
    const words = formatForecast(await preview({ timers: PROXMOX_DEFAULTS["pve-9"] }));
    expect(words).toStartWith("Forecast: amber: ");
    expect(words).toMatch(/For a more precise measurement: tailmox latency --duration \d+m$/);
  });

  test("is placed in the ring by the same round-trip times, and one MTU counts for both directions", async () => {
    const near = { "pve1 pve3": 2, "pve3 pve1": 2 };
    const { ringPosition, mesh } = await preview({ members: 3, between: near });
    expect(ringPosition.why).toContain("for the shortest ring");
    expect(mesh?.hosts.map(({ nodeid }) => nodeid)).toEqual([10, 20, 30, ringPosition.nodeid]);
    expect(mesh?.links.flat().flatMap((link) => (link ? [link.mtu] : []))).toEqual(Array(12).fill(1280));
  });
});

describe("a measurement that the nodes began before the decision", () => {
  test("is not repeated", async () => {
    const context = await preview({ members: 3, ahead: true });
    expect(context.pinging).toBe(3);
    expect(context.mesh).toEqual((await preview({ members: 3 })).mesh);
  });

  test("is repeated if another host has joined since", async () => {
    const context = await preview({ members: 3, ahead: true, joined: true });
    // What the new one itself sees of the others is whole.
    expect(context.pinging).toBe(3 + 2);
    expect(context.mesh).toEqual((await preview({ members: 3 })).mesh);
  });
});

describe("a join that is forecast red", () => {
  const red = () => preview({ timers: PROXMOX_DEFAULTS["pve-8"], lost: 2 });
  const refusal = async (acceptRisks: readonly Risk[], dryRun: boolean) => {
    const context = await red();
    try {
      assertNotRed(context, { ...OPTIONS, acceptRisks, dryRun });
      return undefined;
    } catch (error) {
      return error;
    }
  };

  test("is refused, with tuning as the fix", async () => {
    expect(await refusal([], false)).toMatchObject({
      code: "E_RISK",
      message: expect.stringContaining("red"),
      likely: expect.stringContaining("membership changes"),
      fix: expect.stringMatching(
        /^if a connection is saturated, .*Otherwise, run tailmox tune on a cluster node first, .* (green|amber); .*--accept-risk forecast-red$/,
      ),
    });
  });

  test("continues if that risk is accepted, and a dry run shows it", async () => {
    expect(await refusal(["forecast-red"], false)).toBeUndefined();
    expect(await refusal([], true)).toBeUndefined();
    expect(formatForecast(await red())).toStartWith("Forecast: red: ");
  });

  test("because of an outage longer than HA tolerates is red only with HA", async () => {
    const timers = { ...FOUNDERS_SETTINGS, token: 20_000 };
    expect(forecastResult(await preview({ timers })).verdict).toBe("amber");
    expect(forecastResult(await preview({ timers, resources: "vm: 100\n" })).verdict).toBe("red");
  });
});

describe("there is no forecast", () => {
  test("if a pair of nodes was not measured", async () => {
    const context = await preview({ members: 3, shells: ["pve1"] });
    expect(context.mesh).toBeUndefined();
    expect(formatForecast(context)).toBe(
      "Forecast: unknown. Not every link was measured. The matrix has no measurement between pve2 and pve3.",
    );
    expect(context.ringPosition.why).toBe(
      "placed last in the ring, because the latency between pve2 and pve3 is unknown",
    );
  });

  test("if corosync.conf cannot be read from any node", async () => {
    const words = formatForecast(await preview({ members: 1, shells: [] }));
    expect(words).toBe("Forecast: unknown. corosync.conf could not be read from any node.");
  });
});

describe("two nodes that cannot ping each other", () => {
  const silence = { "pve1 pve2": undefined, "pve2 pve1": undefined };

  test("are named, and prevent the join, if corosync has no link between them either", async () => {
    const error = await preview({ between: silence, knet: "down" }).catch((thrown: unknown) => thrown);
    expect(error).toMatchObject({ code: "E_DEAD_PAIR", message: expect.stringContaining("pve1 and pve2") });
  });

  test("get corosync's latency if it has a link", async () => {
    const { mesh } = await preview({ between: silence });
    expect(mesh?.links[0]?.[1]).toMatchObject({ rttMs: 80 });
  });

  test("are unknown if corosync reports nothing", async () => {
    const words = formatForecast(await preview({ between: silence, knet: "not told" }));
    expect(words).toContain("The matrix has no measurement between pve1 and pve2");
  });
});
