import { expect, test } from "bun:test";
import { findOtherHosts, inspectCluster } from "../../../../src/cluster/inspection/inspect.ts";
import { nodeForHa } from "../../../../src/health/doctor.ts";
import { doctorLines } from "../../../../src/health/report.ts";
import { closedGate } from "../../../../src/host/gate.ts";
import { openHost } from "../../../../src/host/host.ts";
import { noJournal } from "../../../../src/host/log.ts";
import { fakeHost } from "../../fake-host.ts";
import { clusterOf } from "../../health/cluster-of.ts";

test("root logs in to no host beside the cluster but to those with Proxmox's web page", async () => {
  const peer = (address: string) => ({ Online: true, Tags: ["tag:lan"], TailscaleIPs: [address] });
  const status = JSON.stringify({
    ...{ Version: "1.102.3", BackendState: "Running", Self: { Tags: ["tag:lan"] } },
    Peer: { member: peer("127.66.0.1"), proxmox: peer("127.66.0.2"), backups: peer("127.66.0.3") },
  });
  const { transport } = fakeHost({}, { "tailscale status": status, "ssh-keyscan": "" });
  const asked = new Set<string>();
  const run: typeof transport.run = (argv, options) => {
    if (argv[0] === "ssh-keyscan") asked.add(argv.at(-1) ?? "");
    return transport.run(argv, options);
  };
  const here = openHost({ ...transport, run }, closedGate, noJournal, {
    ssh: () => transport,
    tryTcp: async (address, port) =>
      address === "127.66.0.2" && port === 8006 ? { kind: "open", ms: 1 } : { kind: "refused" },
  });
  expect(await findOtherHosts(here, new Set(["127.66.0.1"]), () => 1_000)).toEqual([]);
  expect([...asked]).toEqual(["127.66.0.2"]);
});

test("a host that is so busy that nothing came in time is asked once more", async () => {
  const conf = `nodelist {
  node {
    name: pve1
    nodeid: 1
    ring0_addr: 100.64.0.1
  }
}
totem {
  cluster_name: tailmox
  config_version: 1
}
`;
  const { transport } = fakeHost({ "/etc/corosync/corosync.conf": conf }, { "uname -n": "pve1\n" });
  const answers = (mark: string) => [`${mark} 1000\n`, `${mark} 1000\n${mark} conf 0\n${conf}\n`];
  let asked = 0;
  const run: typeof transport.run = async (argv, options) => {
    const mark = argv.find((word) => word.startsWith("mark-"));
    // The first of these questions is for the host keys of the members.
    if (mark === undefined || !argv.includes("conf")) {
      return transport.run(argv, options);
    }
    const stdout = answers(mark)[asked++] ?? "";
    return { argv, exitCode: 0, signal: null, timedOut: false, durationMs: 1, stdout, stderr: "" };
  };
  const here = openHost({ ...transport, run }, closedGate, noJournal, {
    ssh: () => transport,
    tryTcp: async (address, port) =>
      address === "127.66.0.2" && port === 8006 ? { kind: "open", ms: 1 } : { kind: "refused" },
  });
  const seen = await inspectCluster(here, { withinMs: 500 });
  expect(asked).toBe(2);
  expect(seen?.facts.members[0]?.conf).toBe(conf);
  // Its key, its services and its packages are still unknown: that nothing was found there proves nothing.
  expect(seen && doctorLines(seen.facts, [])).toEqual([
    "tailmox  no problems found, but some checks did not finish  votes unknown",
    "pve1 did not respond in time. To wait longer: tailmox doctor --wait 30s",
  ]);
});

test("HA is told by this node, by another where this one takes no changes, and by none while /etc/pve hangs", () => {
  const shell = (name: string) => openHost({ ...fakeHost({}, {}).transport, name }, closedGate, noJournal);
  const shells = new Map(["pve1", "pve2", "pve3"].map((name) => [name, shell(name)]));
  const keeper = (different: Parameters<typeof clusterOf>[0]) =>
    nodeForHa({ facts: clusterOf(different), shells })?.name;
  expect([{}, { pve1: { hasGivenUp: true } }, { pve3: { pveHangs: true } }].map(keeper)).toEqual([
    "pve1",
    "pve2",
    undefined,
  ]);
});
