import { afterEach, describe, expect, spyOn, test } from "bun:test";
import { createSocket } from "node:dgram";
import { clock } from "../../../../src/host/clock.ts";
import type { Reader } from "../../../../src/host/host.ts";
import { run, waitFor } from "../../../../src/host/run.ts";
import { askBeacon, echoByShell } from "../../../../src/links/discovery/beacon-client.ts";
import {
  BEACON_PORTS,
  type BeaconFacts,
  LONGEST_PACKET,
  newNonce,
  writePacket,
} from "../../../../src/links/discovery/beacon-protocol.ts";
import { type Responder, startResponder } from "../../../../src/links/discovery/beacon-responder.ts";
import { clusterOf, factsOf, ROOT_KEY } from "./facts.ts";

/** Two hosts on the loopback: each address holds the eight ports by itself. */
const OWN = "127.64.0.1";
const PEER = "127.64.0.2";
const ALL = [...BEACON_PORTS];
const open: Responder[] = [];

afterEach(() => {
  for (const answering of open.splice(0)) answering.close();
});

describe("two hosts on which tailmox runs", () => {
  test("answer each other at the same time, and prove every port both ways", async () => {
    const member = { place: { kind: "member", cluster: clusterOf(20) }, rootKey: ROOT_KEY } as const;
    const [here, there] = [await answer(OWN), await answer(PEER, factsOf(member))];
    const [a, b] = await Promise.all([
      askBeacon(OWN, PEER, { from: here }),
      askBeacon(PEER, OWN, { from: there }),
    ]);
    expect(a.facts).toEqual(factsOf(member));
    expect(b.facts).toEqual(factsOf());
    for (const { echoes } of [a, b]) expect([...echoes]).toEqual(ALL.map((port) => [port, "echoed"]));
  });

  test("are asked twice at once, and each question gets its answers", async () => {
    const [here] = [await answer(OWN), await answer(PEER)];
    const twice = await Promise.all([1, 2].map(() => askBeacon(OWN, PEER, { from: here })));
    for (const { echoes } of twice) expect([...echoes]).toEqual(ALL.map((port) => [port, "echoed"]));
  });

  test("notice a port that was released, and the others still answer", async () => {
    const [here, there] = [await answer(OWN), await answer(PEER)];
    there.release(5405);
    const { echoes, facts } = await askBeacon(OWN, PEER, { from: here });
    expect(there.ports).toEqual(ALL.slice(1));
    expect([echoes.get(5405), echoes.get(5406)]).toEqual(["refused", "echoed"]);
    expect(facts).toEqual(factsOf());
  });

  test("quickly detect that tailmox is not running on a node whose corosync does not reply", async () => {
    const here = await answer(OWN);
    const corosync = createSocket("udp4");
    await new Promise<void>((done) => {
      corosync.bind({ address: PEER, port: 5405 }, done);
    });
    // Waiting for this limit would outlast the test.
    const { echoes } = await askBeacon(OWN, PEER, { from: here, timeoutMs: 3_600_000 });
    corosync.close();
    expect([echoes.get(5405), echoes.get(5412)]).toEqual(["silent", "refused"]);
  });

  test("count a port as silent when its answer comes only to another port", async () => {
    const here = await answer(OWN);
    // As behind a filter that drops what comes in on 5405 to 5412: only ports of the moment are answered.
    const deaf = createSocket("udp4");
    deaf.on("message", (bytes, from) => {
      if (from.port !== 5406)
        deaf.send(bytes.toString().replace('"echo"', '"echoed"'), from.port, from.address);
    });
    await new Promise<void>((done) => {
      deaf.bind({ address: PEER, port: 5406 }, done);
    });
    const { echoes } = await askBeacon(OWN, PEER, { from: here, timeoutMs: 700 });
    deaf.close();
    expect(echoes.get(5406)).toBe("silent");
  });

  test("with different versions learn each other's version, and do not answer answers", async () => {
    const there = createSocket("udp4");
    let heard = 0;
    there.on("message", (bytes, from) => {
      heard += 1;
      const { nonce } = JSON.parse(bytes.toString());
      there.send(JSON.stringify({ tailmox: 2, kind: "greeting", nonce }), from.port, from.address);
    });
    await new Promise<void>((done) => {
      there.bind({ address: PEER, port: 5407 }, done);
    });
    const here = await answer(OWN);
    expect((await askBeacon(OWN, PEER, { from: here, timeoutMs: 1_000 })).otherVersion).toBe(2);
    const after = heard;
    await Bun.sleep(100);
    there.close();
    expect(heard).toBe(after);
  });
});

describe("a host that asks", () => {
  test("gets no answer without exactly this tag, nor where the tailnet cannot be read", async () => {
    for (const tags of [["tag:tailmox-old"], [], "unknown"] as const) {
      const answering = await answer(PEER, factsOf(), tags);
      const { echoes, facts } = await askBeacon(OWN, PEER, { timeoutMs: 400 });
      answering.close();
      expect([...new Set(echoes.values())]).toEqual(["silent"]);
      expect(facts).toBeUndefined();
    }
  });

  test("is answered soon after it got the tag", async () => {
    const tags: string[] = [];
    await answer(PEER, factsOf(), tags);
    tags.push("tag:tailmox");
    expect((await askBeacon(OWN, PEER, { timeoutMs: 5_000 })).facts).toEqual(factsOf());
  }, 300_000);

  test("from hundreds of invented addresses causes no lookup for each, and peers still get answers", async () => {
    let looks = 0;
    await answer(PEER, factsOf(), ["tag:tailmox"], () => {
      looks += 1;
    });
    const packet = writePacket({ kind: "echo", nonce: newNonce() }, 128);
    const flood = Array.from({ length: 600 }, async (_, index) => {
      const socket = createSocket("udp4");
      const address = `127.65.${index >> 8}.${index & 255}`;
      await new Promise<void>((done) => {
        socket.bind({ address }, done);
      });
      await new Promise((done) => {
        socket.send(packet, 5406, PEER, done);
      });
      socket.close();
    });
    await Promise.all(flood);
    const { echoes } = await askBeacon(OWN, PEER, { timeoutMs: 3_000 });
    expect(echoes.get(5406)).toBe("echoed");
    expect(looks).toBeLessThanOrEqual(2);
  });

  test("never gets more than it sent", async () => {
    await answer(PEER, factsOf({ place: { kind: "member", cluster: clusterOf(30) } }));
    const socket = createSocket("udp4");
    const lengths: number[] = [];
    socket.on("message", (bytes) => lengths.push(bytes.length));
    const send = (text: string) => socket.send(text, 5410, PEER);
    const nonce = newNonce();
    send(writePacket({ kind: "ask", nonce, part: 0 }));
    send(writePacket({ kind: "echo", nonce }));
    await Bun.sleep(200);
    expect(lengths).toEqual([]);
    send(writePacket({ kind: "ask", nonce, part: 0 }, LONGEST_PACKET));
    send(writePacket({ kind: "echo", nonce }, 128));
    await waitFor(60_000, 20, async () => lengths.length >= 2);
    socket.close();
    expect(lengths.toSorted((a, b) => b - a)).toHaveLength(2);
    expect(Math.max(...lengths)).toBeLessThanOrEqual(LONGEST_PACKET);
  });

  test("gets nothing any more when it asks hundreds of times a second", async () => {
    const answering = await answer(PEER);
    const socket = createSocket("udp4");
    let answers = 0;
    socket.on("message", () => {
      answers += 1;
    });
    // All packets fall into one second of the answerer's count.
    const stopped = spyOn(clock, "monotonic").mockReturnValue(clock.monotonic());
    for (let sent = 0; sent < 600; sent++) {
      socket.send(writePacket({ kind: "echo", nonce: newNonce() }, 128), 5411, PEER);
      if (sent % 50 === 0) await Bun.sleep(5);
    }
    await Bun.sleep(300);
    answering.close();
    stopped.mockRestore();
    await waitFor(60_000, 20, async () => answers > 50);
    socket.close();
    expect(answers).toBeWithin(51, 201);
  });
});

describe("a host on which no tailmox runs", () => {
  const local: Reader = {
    name: "pve2",
    run: (argv, options) => run(argv, options),
    text: async () => undefined,
    list: async () => [],
  };

  test("answers with an echo service over ssh, on the ports that corosync does not use", async () => {
    const corosync = createSocket("udp4");
    await new Promise<void>((done) => {
      corosync.bind({ address: PEER, port: 5405 }, done);
    });
    const from = await answer(OWN);
    const echoes = await echoByShell(local, { own: OWN, peer: PEER }, { from });
    corosync.close();
    expect([...echoes]).toEqual(ALL.slice(1).map((port) => [port, "echoed"]));
  }, 300_000);

  test("counts as not tried where the echo service cannot start", async () => {
    const without: Reader = { ...local, run: () => run(["no-such-program"]) };
    expect((await echoByShell(without, { own: OWN, peer: PEER })).size).toBe(0);
  });
});

/** An answering host; `tags` are those that its tailnet gives to all who ask, or it knows nobody. */
async function answer(
  address: string,
  facts: BeaconFacts = factsOf(),
  tags: readonly string[] | "unknown" = ["tag:tailmox"],
  looked: () => void = () => undefined,
): Promise<Responder> {
  const status = () => ({
    Version: "1.102.3",
    BackendState: "Running",
    Self: {},
    Peer: Object.fromEntries(
      [OWN, PEER, "127.0.0.1"].map((one) => [one, { TailscaleIPs: [one], Tags: tags }]),
    ),
  });
  const reader: Reader = {
    name: address,
    run: async (argv) => {
      looked();
      const [exitCode, stdout] = tags === "unknown" ? [1, ""] : [0, JSON.stringify(status())];
      return { argv, exitCode, stdout, stderr: "", timedOut: false, durationMs: 1 };
    },
    text: async () => undefined,
    list: async () => [],
  };
  const answering = await startResponder(reader, { address, tag: "tag:tailmox", facts: async () => facts });
  open.push(answering);
  return answering;
}
