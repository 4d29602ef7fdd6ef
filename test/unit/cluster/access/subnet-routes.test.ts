import { expect, test } from "bun:test";
import {
  coveredLanFix,
  coveredLans,
  parseRouting,
  ROUTING_PROBES,
  readRouting,
} from "../../../../src/cluster/access/subnet-routes.ts";
import { problemsOf } from "../../../../src/errors.ts";
import { diagnoseCluster } from "../../../../src/health/doctor.ts";
import { readLans } from "../../../../src/host/network.ts";
import { routeWarnings } from "../../../../src/links/check/checks.ts";
import { parseStatus } from "../../../../src/tailnet/cli/tailnet.ts";
import { acceptRoutes } from "../../../sim/programs/accepted-routes.ts";
import { routesOf } from "../../../sim/programs/routes.ts";
import { type Simulator, simulate } from "../../../sim/simulator.ts";
import { failure, upgrade } from "../../upgrade/simulated.ts";

const [LAN, FAR] = ["192.168.1.0/24", "10.44.0.0/24"];
const VAULT = "pbs: vault\n\tserver 10.44.0.5\n";
const OFF = "tailscale set --accept-routes=false";

function peersWith(...PrimaryRoutes: string[]) {
  const status = { Version: "1", BackendState: "Running", Self: {}, Peer: { a: { PrimaryRoutes } } };
  return parseStatus(JSON.stringify(status))?.peers ?? [];
}

function routingOf(outputs: Readonly<Record<string, string>>) {
  return parseRouting("pve1", (probe) => ({ exitCode: 0, stdout: outputs[probe] ?? "" }));
}

async function doctorsFix(sim: Simulator): Promise<string | undefined> {
  const { findings } = await sim.run("pve2", (cluster) => diagnoseCluster(cluster, 8_000));
  return findings.find(({ id }) => id === "covered-lan")?.fix;
}

/** Runs the first command of the advice on the node that it names. */
async function follow(sim: Simulator, fix = ""): Promise<void> {
  const [, node = "", program = "", args = ""] = /on (pve\d): (\S+) (.*?)(?:\. |$)/.exec(fix) ?? [];
  await sim.run(node, ({ here }) =>
    here.change({ what: "follow the advice", undo: "" }, (writer) =>
      writer.run([program, ...args.split(" ")]),
    ),
  );
}

test("doctor, check and upgrade keep the route to a backup server, and are satisfied by their own advice", () =>
  simulate({}, async (sim) => {
    const pve1 = sim.node("pve1");
    pve1.write("/etc/pve/storage.cfg", `${pve1.read("/etc/pve/storage.cfg")}\n${VAULT}`);
    routesOf(sim).advertised.set(sim.node("pve3"), [LAN, FAR]);
    for (const name of ["pve1", "pve2"]) acceptRoutes(sim.node(name));
    const check = () =>
      sim.run("pve1", async ({ here }) =>
        routeWarnings(
          { acceptRoutes: true },
          { peers: peersWith(LAN, FAR) },
          await readLans(here),
          await readRouting(here),
        ),
      );
    const fixes = problemsOf(await failure(sim, { dryRun: true })).map(({ fix }) => fix);
    for (const fix of [await doctorsFix(sim), (await check())[0]?.fix, ...fixes]) {
      expect(fix).toContain('needs it for storage "vault" (10.44.0.5)');
      expect(fix).not.toContain(OFF);
    }
    for (const fix of fixes) await follow(sim, fix);
    expect([await doctorsFix(sim), await check()]).toEqual([undefined, []]);
    await upgrade(sim, { dryRun: true });
  }));

test("if no route leads elsewhere, the advice is to turn accept-routes off, which ends the finding", () =>
  simulate({}, async (sim) => {
    routesOf(sim).advertised.set(sim.node("pve3"), [LAN, "0.0.0.0/0"]);
    acceptRoutes(sim.node("pve1"));
    const fix = await doctorsFix(sim);
    expect(fix).toBe(`on pve1: ${OFF}`);
    await follow(sim, fix);
    expect(await doctorsFix(sim)).toBeUndefined();
  }));

const UNSURE = /^on pve1: ip rule .* Or, if neither pve1 nor your own login needs the route to 10.44.0.0/;

const ADVICE: readonly [string, Record<string, string>, RegExp, string[]?][] = [
  ["nothing could be read", {}, UNSURE],
  ["only DNS knows the server", { storageHosts: "pbs: vault\n\tserver far\n" }, UNSURE],
  ["the storage is another node's", { storageHosts: `${VAULT}\tnodes pve2\n` }, UNSURE],
  [
    "a mount needs a route",
    { mountHosts: "far:/x /mnt", hosts: "10.44.0.6 far" },
    /needs it for mount \/mnt/,
  ],
  [
    "one route has the LAN and a server",
    { resolver: "nameserver 192.168.7.1" },
    /needs it for DNS/,
    ["192.168.0.0/16"],
  ],
  [
    "a server may be at either site",
    { storageHosts: "nfs: nas\n\tserver 192.168.1.9\n" },
    /^check that this LAN.*"nas"/,
  ],
  ["two LANs are covered", {}, /to 192.168.1.0\S+ .*; ip rule add to 10.9.0.0/, [LAN, FAR, "10.9.0.0/24"]],
];

for (const [title, outputs, fix, routes = [LAN, FAR]] of ADVICE)
  test(`the advice cuts nothing off if ${title}`, () => {
    const [peers, routing] = [peersWith(...routes), routingOf(outputs)];
    expect(coveredLanFix("pve1", coveredLans(peers, [LAN, "10.9.0.0/24"], routing), peers, routing)).toMatch(
      fix,
    );
  });

test.each<[object, boolean]>([
  [{ priority: 2500, dst: "192.168.0.0", dstlen: 16 }, false],
  [{ priority: 100, suppress_prefixlen: 0 }, false],
  [{ priority: 6000, dst: "192.168.1.0", dstlen: 24 }, true],
  [{ priority: 100, dst: "192.168.1.1" }, true],
  [{ priority: 100, dst: "192.168.1.0", dstlen: 24, not: null }, true],
  [{ priority: 100, iif: "vmbr1" }, true],
])("with the owner's rule %j, the LAN is covered: %p", (rule, isCovered) => {
  const routing = routingOf({ routingRules: JSON.stringify([{ src: "all", table: "main", ...rule }]) });
  expect(coveredLans(peersWith(LAN), [LAN], routing).length > 0).toBe(isCovered);
});

test("with the real grep, the probes find the servers and leave out the passwords", () => {
  const grep = (probe: keyof typeof ROUTING_PROBES, text: string) =>
    String(Bun.spawnSync(ROUTING_PROBES[probe].argv.slice(0, -1), { stdin: Buffer.from(text) }).stdout);
  const outputs = {
    storageHosts: grep(
      "storageHosts",
      `${VAULT}\tapi_key SECRET\n\nnfs: old\n\tdisable\n\tserver old\n\nplugin: p\n\tapi_host u:SECRET@h\n\tportal san\n`,
    ),
    mountHosts: grep("mountHosts", "//nas/films\t/mnt/a\tcifs password=SECRET\nfar:/ /mnt/b nfs\n# SECRET\n"),
  };
  expect(JSON.stringify(outputs)).not.toContain("SECRET");
  expect(routingOf(outputs).servers.map(({ server }) => server)).toEqual(["10.44.0.5", "san", "nas", "far"]);
});
