import { describe, expect, spyOn, test } from "bun:test";
import { flagName } from "../../../src/cli/command.ts";
import { editHosts } from "../../../src/cluster/hosts-file.ts";
import { resolveGuests, resolveNode, resolvePeer } from "../../../src/cluster/names.ts";
import { openHost } from "../../../src/host/host.ts";
import * as interrupt from "../../../src/host/interrupt.ts";
import * as local from "../../../src/host/local.ts";
import { runProgram } from "../../../src/program.ts";
import * as creation from "../../../src/testbed/create.ts";
import * as vms from "../../../src/testbed/vms.ts";
import { type Simulator, simulate } from "../../sim/simulator.ts";
import { transportOf } from "../../sim/transport.ts";
import { prepareHosts, upWork } from "../membership/up/simulated.ts";
import { LEAVES } from "./parse.ts";

// Each run listens for the closing of its terminal.
for (const stream of [process.stdout, process.stderr]) stream.setMaxListeners(100);

/** Runs a whole command line on pve1, and returns its envelope. */
async function tailmox(sim: Simulator, line: string, flags = ["--dry-run", "--json"]): Promise<string> {
  const node = sim.node("pve1");
  const transport = transportOf({ node, process: node.startProcess() }, node.name, node);
  let output = "";
  using _transport = spyOn(local, "localTransport").mockReturnValue(transport);
  using _host = spyOn(local, "ownHost").mockImplementation(async (gate, journal) =>
    openHost(transport, gate, journal),
  );
  using _root = spyOn(process, "getuid").mockReturnValue(0);
  using _signals = spyOn(interrupt, "stopBetweenChanges").mockReturnValue();
  using _output = spyOn(process.stdout, "write").mockImplementation((text) => {
    output += text;
    return true;
  });
  using _printed = spyOn(console, "log").mockImplementation((text) => {
    output += text;
  });
  await runProgram([...line.split(" "), ...flags]);
  return output;
}

/**
 * For each place where a command takes a node or a guest: a command line, and what its answer says once it has found
 * them. NODE is pve2, and GUEST is 100 on pve2, which is replicated to pve1.
 */
const LINES: Readonly<Record<string, readonly [line: string, answer: string, state?: "down"]>> = {
  replicate: ["replicate --remove GUEST NODE", "pve2"],
  "network enable --lan": ["network enable --lan NODE:vmbr0=192.168.1.1/24", '"ok": true'],
  "network set": ["network set GUEST --address 192.168.1.61", '"ok": true'],
  failover: ["failover NODE GUEST", '"guest": "100"', "down"],
  "failover --unreplicated": ["failover --unreplicated GUEST --delete", 'saved for \\"100\\"'],
  "failover --keep-settings": ["failover --keep-settings GUEST", "recorded for guest 100"],
  failback: ["failback NODE GUEST", '"nothing to do"'],
  restore: ["restore GUEST replica", '"outcome": "dry run"'],
  "guest start": ["guest start GUEST", "belongs to pve2"],
  "guest shutdown": ["guest shutdown GUEST", "belongs to pve2"],
  "guest reboot": ["guest reboot GUEST", "belongs to pve2"],
  "guest stop": ["guest stop GUEST", "belongs to pve2"],
  migrate: ["migrate GUEST pve1", '"guest": "100"'],
  "migrate --from": ["migrate --all --from NODE pve1", '"guest": "100"'],
  "upgrade --move": ["upgrade --move GUEST", '"ok": true'],
  away: ["away NODE", "mark pve2 as away", "down"],
  back: ["back NODE", '"nothing to do"', "down"],
  "bandwidth measure": ["bandwidth measure NODE --up 40mbit --down 200mbit", "pve2"],
  "recover --keep": ["recover --keep NODE", "cannot log in to pve2", "down"],
  "recover --renumber": ["recover --renumber GUEST", "no second guest has the VMID 100"],
  remove: ["remove NODE", '"node": "pve2"', "down"],
};

/** These take hosts of the tailnet, rows of a matrix, test VMs or SSH destinations, and have tests of their own. */
const ELSEWHERE = /^(?:up|setup|check|admit|qdevice add|forecast|tune|testbed \w+|tailnet [\w ]+)(?: --|$)/;

test("every argument and flag that takes a node or a guest is tested here", () => {
  const takesName = /\b(?:NODE|HOST|PEER|VMID|GUEST|ID|LAN)\b/;
  const places = LEAVES.flatMap(([name, { args = "", flags }]) => [
    ...(takesName.test(args) ? [name] : []),
    ...Object.values(flags).flatMap((flag) => (takesName.test(flag[0]) ? `${name} ${flagName(flag)}` : [])),
  ]);
  expect(places.filter((place) => !ELSEWHERE.test(place)).sort()).toEqual(Object.keys(LINES).sort());
});

test.each(Object.values(LINES).map(([line, answer, state]) => [line, answer, state] as const))(
  "tailmox %s takes every name",
  (line, answer, state) =>
    simulate({}, async (sim) => {
      await sim.addGuest("100", {
        on: "pve2",
        replicas: ["pve1"],
        address: "192.168.1.50",
        config: "name: Web\n",
      });
      if (line.startsWith("network set")) await sim.enableNetwork();
      if (state === "down") {
        await sim.crash("pve2");
        await sim.wait(120_000);
      }
      const { address } = sim.node("pve2");
      const names = [
        ["pve2", "100"],
        ["PVE2", "web"],
        ["pve2.example.ts.net", "vm:100"],
        [address, "qemu/100"],
        [`FD7A:115c:a1e0:0::${address.split(".")[3]}`, "100"],
      ] as const;
      for (const [node, guest] of names) {
        const output = await tailmox(sim, line.replace("NODE", node).replace("GUEST", guest));
        expect(output).toContain(answer);
        expect(output).not.toMatch(/E_NO_SUCH_NODE|E_USAGE|there is no guest|E_INTERNAL/);
      }
    }),
);

test("testbed create takes the name of its template", () =>
  simulate({}, async (sim) => {
    await sim.addGuest("9000", { config: "name: pve-template\ntemplate: 1\n" });
    using _host = spyOn(vms, "openTestbedHost").mockResolvedValue({} as vms.TestbedHost);
    using create = spyOn(creation, "createTestbed").mockRejectedValue(new Error("only the options matter"));
    for (const word of ["9000", "PVE-Template", "vm:9000"])
      await tailmox(sim, `testbed create --template ${word}`);
    expect(create.mock.calls.map(([, { template }]) => template)).toEqual([9000, 9000, 9000]);
    expect(await tailmox(sim, "testbed create --template pve")).toContain("there is no guest");
  }));

test("up --join takes a peer's tailnet IPv6 address", () =>
  simulate({ nodes: 2, standalone: 1 }, async (sim) => {
    prepareHosts(sim);
    const join = `fd7a:115c:a1e0::${sim.node("pve2").address.split(".")[3]}`;
    expect((await sim.run("pve3", upWork(sim, { join }))).outcome).toBe("joined");
  }));

describe("nodes", () => {
  /** Records a tailnet name in pve1's /etc/hosts, as `tailmox up` does. */
  function record(sim: Simulator, name: string, dnsName: string): void {
    const { files } = sim.node("pve1");
    files.set("/etc/hosts", editHosts("", [{ name, address: sim.node(name).address, dnsName }]));
  }
  const resolve = (sim: Simulator, word: string) => sim.run("pve1", ({ here }) => resolveNode(here, word));

  test("a tailnet name that differs from the node's name is found", () =>
    simulate({}, async (sim) => {
      record(sim, "pve2", "barn.example.ts.net");
      for (const word of ["barn", "BARN.example.ts.net."]) expect(await resolve(sim, word)).toBe("pve2");
      expect(await sim.run("pve1", ({ here }) => resolvePeer(here, "barn"))).toBe(sim.node("pve2").address);
    }));

  test("a name that only resembles a node's is not", () =>
    simulate({}, async (sim) => {
      for (const word of ["pve", "pve2-1", "pve2.example.org", "2", "", "."])
        expect(await resolve(sim, word)).toBe(word);
    }));

  test("a node's own name wins, and a tailnet name that two nodes have had is refused", () =>
    simulate({}, async (sim) => {
      record(sim, "pve2", "pve3.example.ts.net");
      expect(await resolve(sim, "PVE3")).toBe("pve3");
      const output = await tailmox(sim, "remove pve3.example.ts.net");
      expect(output).toContain("could mean several nodes: pve2, pve3");
    }));

  test("forecast leaves out a node that is given by its address", () =>
    simulate({}, async (sim) => {
      const output = await tailmox(sim, `forecast --settings tuned --without ${sim.node("pve3").address}`, [
        "--json",
      ]);
      expect(output).toContain('"pve2"');
      expect(output).not.toContain('"pve3"');
    }));

  test("remove takes the leftovers of a node before another node with that tailnet name", () =>
    simulate({}, async (sim) => {
      record(sim, "pve2", "old.example.ts.net");
      sim.node("pve1").write("/etc/pve/nodes/old/config", "\n");
      await sim.crash("pve2");
      await sim.wait(120_000);
      expect(await tailmox(sim, "remove old")).toContain('"node": "old"');
    }));
});

test("guests are found by VMID, name and type, and never guessed", () =>
  simulate({}, async (sim) => {
    await sim.addGuest("100", { config: "name: web\n" });
    await sim.addGuest("101", { on: "pve2", kind: "ct", config: "hostname: WEB\n" });
    await sim.addGuest("102", { config: "name: 100\n[before]\nname: mail\n" });
    await sim.addGuest("103", { on: "pve3", kind: "ct", config: "hostname: dns\n" });
    const resolve = (...words: string[]) => sim.run("pve1", ({ here }) => resolveGuests(here, words));
    const refusal = (word: string) => resolve(word).catch(String);
    expect(await resolve("100,DNS", "ct:101", "lxc/103", "VM:102")).toEqual(["100", "103", "101", "102"]);
    expect(await resolve("mail", "dn", "vm:999")).toEqual(["mail", "dn", "999"]);
    expect(await refusal("web")).toContain("several guests: 100 on pve1, 101 on pve2");
    expect(await refusal("vm:101")).toContain("which is a container");
    expect(await refusal("")).toContain("is empty");
  }));
