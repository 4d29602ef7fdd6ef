import { describe, expect, test } from "bun:test";
import { silentScreen } from "../../../../src/cli/screen.ts";
import { openCluster } from "../../../../src/cluster/cluster.ts";
import { closedGate } from "../../../../src/host/gate.ts";
import { openHost } from "../../../../src/host/host.ts";
import { noJournal } from "../../../../src/host/log.ts";
import { FOUNDERS_SETTINGS, tunedSettings } from "../../../../src/links/forecast/timers.ts";
import { checkTimeouts, timeoutsStep } from "../../../../src/links/tune/after-join.ts";
import { fakeHost } from "../../fake-host.ts";
import { evenMesh, inOrder } from "../forecast/meshes.ts";

const mesh = evenMesh(3, 90, 0, { mtu: 1280 });
const OUTPUT = { journal: noJournal, progress: silentScreen };

/** At the end of `up` on a member with these timers. */
function look(timers: object, { at = mesh, conf = "", measured = true, answers = {} } = {}) {
  const keys = Object.entries(timers).map(([key, value]) => `  ${key}: ${value}\n`);
  const files = { "/etc/pve/corosync.conf": conf || `totem {\n${keys.join("")}}\n` };
  const { transport, changes } = fakeHost(files, answers);
  const host = openHost(transport, closedGate, noJournal);
  const status = {
    ...{ name: "tailmox", quorate: true, expectedVotes: 3, presentVotes: 3, qdevice: false },
    members: ["pve1", "pve2"].map((name, place) => ({
      ...{ name, id: place + 1, votes: 1, link0: `127.0.0.${place + 1}`, published: undefined, online: true },
    })),
  };
  return checkTimeouts(
    openCluster(host),
    { mesh: measured ? at : undefined, node: "pve1", status },
    OUTPUT,
  ).then((found) => ({
    ...found,
    changes,
  }));
}

describe("the timeouts at the end of up", () => {
  test("are shown with old and new values and a reason if others suit the latency better", async () => {
    const pve9 = { token: 3000, token_coefficient: 125 };
    const { outcome, lines, changes } = await look(pve9);
    expect(outcome).toBe("would change");
    expect(lines[0]).toContain("tailmox tune would change token 3000 -> 10000, ");
    expect(lines[0]).toContain(": a node is declared failed after 10 s");
    expect(lines[0]).toContain("knet_ping_timeout default -> 8000");
    expect(changes).toEqual([]);
  });

  test("are not mentioned if tune would leave them alone", async () => {
    const { settings } = tunedSettings(mesh, inOrder(3));
    expect(await look(settings)).toMatchObject({
      outcome: "they fit",
      lines: [],
    });
  });

  test("fit, too, where they differ by no more than two measurements do", async () => {
    const far = evenMesh(5, 160, 0, { mtu: 1280 });
    const { settings } = tunedSettings(evenMesh(5, 155, 0, { mtu: 1280 }), inOrder(5));
    expect(tunedSettings(far, inOrder(5)).settings).not.toEqual(settings);
    expect((await look(settings, { at: far })).outcome).toBe("they fit");
  });

  test("of a new cluster are good enough", async () => {
    for (const rtt of [20, 90, 200]) {
      expect(await look(FOUNDERS_SETTINGS, { at: evenMesh(3, rtt, 0) })).toMatchObject({
        outcome: "they fit",
      });
    }
  });

  test("do not make up fail if no settings fit or the file cannot be parsed", async () => {
    const far = await look(FOUNDERS_SETTINGS, { at: evenMesh(3, 2500, 0) });
    expect(far.lines.join()).toContain("E_TUNE_NO_FIT");
    const odd = await look({}, { conf: "totem {" });
    expect(odd).toMatchObject({ outcome: "unknown" });
    expect(odd.lines.join()).toContain("E_SETTINGS");
  });
});

test("without a measurement, the links are measured with ten pings, and one end is enough", async () => {
  const echoes = Array.from(
    { length: 11 },
    (_, seq) => `64 bytes from 127.0.0.2: icmp_seq=${seq + 1} ttl=64 time=90 ms`,
  );
  const ping = "xargs -P 64 -I {} ping -n -c";
  const answers = { [`${ping} 11 -i 0.1`]: echoes.join("\n"), [`${ping} 1 `]: echoes.join("\n") };
  const { outcome, lines } = await look({ token: 3000 }, { measured: false, answers });
  expect(outcome).toBe("would change");
  expect(lines[0]).toContain("token 3000 -> 10000");
});

test("a join adjusts them if the cluster's own do not suit the new latencies", async () => {
  const cluster = openCluster(openHost(fakeHost({}, {}).transport, closedGate, noJournal));
  const member = (conf: string) => fakeHost({ "/etc/pve/corosync.conf": conf }, {}).transport;
  const step = await timeoutsStep(cluster, member("totem {\n  token: 3000\n}\n"), mesh, OUTPUT);
  expect(step?.title).toContain("token 3000 -> 10000");
  const { settings } = tunedSettings(mesh, inOrder(3));
  const keys = Object.entries(settings).map(([key, value]) => `  ${key}: ${value}\n`);
  expect(await timeoutsStep(cluster, member(`totem {\n${keys.join("")}}\n`), mesh, OUTPUT)).toBeUndefined();
  expect(await timeoutsStep(cluster, member("totem {"), mesh, OUTPUT)).toBeUndefined();
});
