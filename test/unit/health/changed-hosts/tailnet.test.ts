import { expect, test } from "bun:test";
import { join } from "node:path";
import { projectDir } from "../../../../lab/paths.ts";
import type { HostCondition } from "../../../../src/cluster/inspection/host-condition.ts";
import { diagnose } from "../../../../src/health/diagnose.ts";
import { parseCertificate } from "../../../../src/pve/web-certificate.ts";
import { parseServedNames, WEB_TARGET } from "../../../../src/tailnet/cli/serve.ts";
import { hostNetwork } from "../../../sim/programs/host-networks.ts";
import { prepareHosts, runUp, skipForecast } from "../../membership/up/simulated.ts";
import { clusterOf, OFF, tailnet, votes } from "../cluster-of.ts";
import { alerts, doctor, fix, idsOf, only, PAIR, settle, story } from "./homes.ts";

for (const [prefs, level, words] of [
  [{ ExitNodeID: "pve1" }, "broken", "the exit node pve1"],
  [{ ExitNodeIP: "100.64.0.1", ExitNodeAllowLANAccess: true }, "danger", "the exit node pve1"],
  [{ AutoExitNode: "any" }, "broken", "an exit node"],
] as const)
  story(
    `an exit node by ${Object.keys(prefs)[0]} is an alert, and doctor --fix ends it`,
    PAIR,
    async (sim) => {
      await settle(sim);
      Object.assign(sim.node("pve2").remember(hostNetwork).prefs, prefs);
      const found = only(await alerts(sim), "tailscale-exit-node");
      expect([found.level, found.what]).toEqual([level, `pve2 sends its internet traffic through ${words}`]);
      await fix(sim);
      expect(await alerts(sim)).toEqual([]);
    },
  );

story("the join turns an exit node off", { nodes: 1, standalone: 1 }, async (sim) => {
  prepareHosts(sim);
  skipForecast(sim);
  const { prefs } = sim.node("pve2").remember(hostNetwork);
  prefs.ExitNodeID = "pve1";
  await runUp(sim, "pve2", { join: "pve1" });
  expect([prefs.ExitNodeID, sim.node("pve2").ring.length]).toEqual(["", 2]);
});

story("a node whose exit node has failed with home does not take itself for cut off", PAIR, async (sim) => {
  await settle(sim);
  const { prefs } = sim.node("pve2").remember(hostNetwork);
  // The simulator's other addresses never answer, as through a dead exit node.
  Object.assign(prefs, { ExitNodeID: "pve1", ControlURL: "https://control.example.org" });
  await sim.crash("pve1");
  const findings = await doctor(sim, "pve2");
  expect(idsOf(findings)).not.toContain("no-internet");
  expect(only(findings, "tailscale-exit-node").what).toContain("pve1, which is offline");
});

story("accept-dns is advice, unless a storage needs MagicDNS", PAIR, async (sim) => {
  await settle(sim);
  const pve1 = sim.node("pve1");
  pve1.remember(hostNetwork).prefs.CorpDNS = true;
  expect(only(await doctor(sim), "tailscale-accept-dns").level).toBe("advice");
  sim.interceptors.push((line) => (line.includes("getent ahosts vault") ? { exitCode: 2 } : undefined));
  const storages = pve1.read("/etc/pve/storage.cfg");
  pve1.write(
    "/etc/pve/storage.cfg",
    `${storages}\npbs: vault\n\tserver vault.example.ts.net\n\tdatastore x\n`,
  );
  expect(idsOf(await doctor(sim))).not.toContain("tailscale-accept-dns");
});

test("of two nodes, the one that has lost the tag is named", () => {
  const { name, members } = clusterOf({
    pve1: { tailnet: tailnet(1) },
    pve2: { tailnet: tailnet(2, { Tags: [] }) },
  });
  expect(only(diagnose({ name, members: members.slice(0, 2) }), "lost-tag").members).toEqual(["pve2"]);
});

test("a node that is online at another address is not taken for deleted", () => {
  const peer = (id: number, address: string) => ({
    DNSName: `pve${id}.a.ts.net.`,
    Online: true,
    TailscaleIPs: [address],
  });
  const own = tailnet(1, {}, { Peer: { a: peer(2, "100.64.0.2"), b: peer(3, "100.64.0.77") } });
  const facts = clusterOf({
    pve1: { tailnet: own, quorum: votes([1, 2]) },
    pve2: { quorum: votes([1, 2]) },
    pve3: OFF,
  });
  const { what, fix: advice } = only(diagnose(facts), "not-in-tailnet");
  expect([what.includes("online at 100.64.0.77"), advice.startsWith("on pve3: tailmox up")]).toEqual([
    true,
    true,
  ]);
});

story(
  "a QDevice whose address is gone is not blamed on its service",
  { nodes: 2, qdevice: true },
  async (sim) => {
    sim.qdeviceIsland = undefined;
    await sim.wait(20_000);
    expect(only(await alerts(sim), "vote-silent").fix).toContain(
      "no device that the nodes can see has the address 100.64.0.99",
    );
  },
);

const web = (name: string, port = 443, target = WEB_TARGET) => ({
  [`${name}:${port}`]: { Handlers: { "/": { Proxy: target } } },
});
const TCP = { 443: { HTTPS: true }, 8017: { HTTPS: true } };
const NOW = "alpha.new.ts.net";

function renamed(config: object, condition: HostCondition = {}) {
  const status = tailnet(1, { DNSName: `${NOW}.`, CapMap: { https: null } }, { CertDomains: [NOW] });
  const served = parseServedNames(JSON.stringify(config));
  return diagnose(clusterOf({ pve1: { tailnet: status, served, condition } }));
}

test("pages that are served under a former name are an alert until the new one has them", () => {
  const old = { ...web("pve1.old.ts.net"), ...web("pve1.old.ts.net", 8017, "http://127.0.0.1:8016") };
  const { level, what, repair } = only(renamed({ TCP, Web: old }), "tailnet-name-changed");
  expect([level, what.includes("web interface and dashboard")]).toEqual(["danger", true]);
  expect(repair?.title).toMatch(
    /fetch a certificate for alpha.new.ts.net.*https:\/\/alpha.new.ts.net .*:8017$/,
  );
  const both = { ...old, ...web(NOW), ...web(NOW, 8017, "http://127.0.0.1:8016") };
  expect(renamed({ TCP, Web: both })).toEqual([]);
  // The owner has closed the ports, or serves something else.
  expect(renamed({ Web: old })).toEqual([]);
  expect(renamed({ TCP, Web: web("pve1.old.ts.net", 443, "http://127.0.0.1:3000") })).toEqual([]);
});

test("tailmox's certificate for a former name is replaced, and renewed under the new one", async () => {
  const path = "test/recordings/pve9/removed/files/etc/pve/nodes/pve1/pve-ssl.pem";
  const parsed = parseCertificate(await Bun.file(join(projectDir, path)).text());
  expect(parsed?.names).toContain("pve1");
  const found = (from: "tailmox" | "owner", names = parsed?.names ?? []) =>
    renamed({}, { customCertificate: { fingerprint: "", fromMs: 0, untilMs: 4e12, names, from } });
  expect(only(found("tailmox"), "tailnet-name-changed").repair?.title).toMatch(
    /pvenode cert set.*renew the certificate/,
  );
  expect([found("owner"), found("tailmox", [NOW])]).toEqual([[], []]);
});

test("a Service follows the name of the tailnet", () => {
  const services = (name: string) => ({ Services: { "svc:tailmox": { TCP, Web: web(name) } } });
  expect(only(renamed(services("tailmox.old.ts.net")), "service-name-changed").fix).toBe(
    "on pve1: tailmox up --service svc:tailmox",
  );
  expect(renamed(services("tailmox.new.ts.net"))).toEqual([]);
});

test.each([
  [{ TUN: false }, "runs without a network interface"],
  [
    { TUN: true, Health: ["This node is locked out; it will not have connectivity until it is signed."] },
    "tailnet lock keeps pve1 out",
  ],
])("Tailscale that is running with %j does not carry the cluster", (more, words) => {
  const facts = clusterOf({ pve1: { tailnet: tailnet(1, {}, more), addresses: ["192.168.1.11"] } });
  expect(only(diagnose(facts), "tailscale-down").what).toContain(words);
});
