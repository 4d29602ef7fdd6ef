import { describe, expect, test } from "bun:test";
import * as fc from "fast-check";
import { editHosts, namesOfAll, resolveIn } from "../../../../src/cluster/hosts-file.ts";
import { HOSTS_TEMPLATE } from "../../../../src/host/cloud-init.ts";
import { openGate } from "../../../../src/host/gate.ts";
import { type Host, openHost } from "../../../../src/host/host.ts";
import { noJournal } from "../../../../src/host/log.ts";
import type { Step } from "../../../../src/host/step.ts";
import { unanswered } from "../../../../src/links/discovery/contact.ts";
import { DROP_IN_FILES } from "../../../../src/membership/steps/corosync-drop-in.ts";
import { planSteps } from "../../../../src/membership/up/plan.ts";
import type { Decision } from "../../../../src/membership/up/rules.ts";
import type { ClusterNode, ClusterStatus } from "../../../../src/pve/types.ts";
import { fakeHost } from "../../fake-host.ts";
import { known } from "./known-peer.ts";
import { OPTIONS } from "./options.ts";

type PlannedDecision = Parameters<typeof planSteps>[0];

const SELF = { name: "pve2", address: "100.64.0.2", dnsName: "pve2.ts.net" };
const STOCK = "127.0.0.1 localhost\n192.168.1.12 pve2.lan pve2\n";

describe("the plan", () => {
  test("of a founder has the drop-in, the names, the address with a new certificate, and create", async () => {
    const steps = await plan(world({ decision: create }));
    expect(steps.map(({ name }) => name)).toEqual([ORDER, HOSTS, PUBLISH, "create"]);
    expect(steps[2]?.title).toContain("renew the node's certificate");
  });

  test("of a joining host renews no certificate, and arms the rollback before the join", async () => {
    const steps = await plan(world({ decision: join }));
    expect(steps.map(({ name }) => name)).toEqual([
      ...[ORDER, HOSTS, PUBLISH, "automatic rollback", "join through pve1", NAMES],
    ]);
    expect(steps[2]?.title).not.toContain("certificate");
  });

  test("of a host whose own cluster has the same name dissolves that first, and still joins", async () => {
    const steps = await plan(world({ decision: { ...join, leaves: own } }));
    expect(steps.map(({ name }) => name)).toEqual([
      ...[ORDER, "dissolve", HOSTS, PUBLISH, "automatic rollback", "join through pve1", NAMES],
    ]);
  });

  test("advertises names that pmxcfs has not read yet, without editing /etc/hosts", async () => {
    const hosts = editHosts(STOCK, namesOfAll(SELF, []));
    const steps = await plan(world({ decision: create, hosts }));
    expect(steps.map(({ name }) => name)).toEqual([ORDER, PUBLISH, "create"]);
  });

  test("of an existing node updates its names without restarting pve-cluster", async () => {
    const steps = await plan(world({ decision: settled, hasOrder: true }));
    expect(steps.map(({ name }) => name)).toEqual([HOSTS]);
  });

  test("is empty when it is made again after success, for any host", async () => {
    const anyWorld = fc.record({
      decision: fc.constantFrom<PlannedDecision>(create, join, { ...join, leaves: own }, settled, founded),
      hosts: fc.oneof(fc.constant(STOCK), fc.constant(""), fc.string()),
      template: fc.oneof(
        fc.constant(undefined),
        fc.constant("127.0.1.1 {{fqdn}} {{hostname}}\n"),
        fc.string(),
      ),
      published: fc.constantFrom("192.168.1.12", SELF.address),
      hasOrder: fc.boolean(),
      hasKey: fc.boolean(),
      hasTimers: fc.boolean(),
      isKnownThere: fc.boolean(),
    });
    await fc.assert(
      fc.property(anyWorld, fc.nat(7), async (start, done) => {
        const whole = world(start);
        for (const step of await plan(whole)) await apply(whole, step);
        expect(whole.decision.kind).toBe("already member");
        expect(await plan(whole)).toEqual([]);
        // Broken off anywhere, a second run ends where the first would have.
        const half = world(start);
        for (const step of (await plan(half)).slice(0, done)) await apply(half, step);
        for (const step of await plan(half)) await apply(half, step);
        expect(await plan(half)).toEqual([]);
        expect(await half.host.text("/etc/hosts")).toBe((await whole.host.text("/etc/hosts")) ?? "");
      }),
      { numRuns: 100 },
    );
  });
});

const ORDER = "corosync drop-in";
const HOSTS = "hosts file";
const PUBLISH = "restart pve-cluster";
const NAMES = "node names";

interface Start {
  readonly decision: PlannedDecision;
  readonly hosts?: string;
  /** From which cloud-init writes /etc/hosts. */
  readonly template?: string | undefined;
  readonly published?: string;
  readonly hasOrder?: boolean;
  readonly hasKey?: boolean;
  readonly hasTimers?: boolean;
  /** Whether the other member has the name of this host. */
  readonly isKnownThere?: boolean;
}

interface World {
  decision: PlannedDecision;
  readonly host: Host;
  readonly other: Host;
  readonly become: (cluster: ClusterStatus | undefined) => Promise<void>;
}

function world(start: Start): World {
  const { decision, hosts = STOCK, template, published = "192.168.1.12", isKnownThere = true } = start;
  const files: Record<string, string> = {
    "/etc/hosts": hosts,
    "/var/lib/tailmox/created.json": JSON.stringify({ cluster: "tailmox", by: "tailmox up", at: NOW }),
  };
  if (template !== undefined) {
    files["/etc/cloud/cloud.cfg"] = "manage_etc_hosts: true\n";
    files[HOSTS_TEMPLATE] = template;
  }
  if (start.hasOrder) for (const [path, text] of DROP_IN_FILES) files[path] = text;
  const publishes = (address = "") =>
    `resolved node name 'pve2' to '${address}' for default node IP address\n`;
  const first = { journalctl: publishes(published), stat: start.hasKey ? "256\n" : "0\n", "pvesh get": "{}" };
  const fake = fakeHost(files, { ...first, "corosync-quorumtool -siH": "" }, (line, held, answers) => {
    if (line === "systemctl restart pve-cluster")
      answers.journalctl = publishes(resolveIn(held.get("/etc/hosts") ?? "", "pve2")[0]);
    if (line === "corosync-keygen") answers.stat = "256\n";
    if (line.startsWith("quorum ")) answers["corosync-quorumtool -siH"] = `${line.slice(7)}\n`;
    return undefined;
  });
  const names = isKnownThere ? editHosts("", namesOfAll({ ...PVE1, dnsName: "" }, [PVE1, PVE2])) : "";
  const other = fakeHost({ "/etc/hosts": names }, {});
  const write = (path: string, text: string) => fake.transport.write(path, text, 0o644);
  const become = async (cluster: ClusterStatus | undefined) => {
    // `own` is what a power cut left of a cluster; any other has its key and its timers.
    const timers = start.hasTimers || cluster !== own ? "  token: 10000\n" : "";
    if (cluster !== own) await fake.transport.run(["corosync-keygen"]);
    await fake.transport.run(["quorum", statusText(cluster?.members ?? [])]);
    await write("/etc/pve/.members", membersText(cluster));
    if (cluster) await write("/etc/pve/corosync.conf", confText(cluster, timers));
    else await fake.transport.remove("/etc/pve/corosync.conf");
  };
  const open = ({ transport }: typeof fake) => openHost(transport, openGate(noJournal), noJournal);
  return { decision, host: open(fake), other: open(other), become };
}

async function plan({ decision, host, other, become }: World): Promise<Step[]> {
  const isFounder = decision === founded || (decision.kind === "join" && decision.leaves !== undefined);
  if ((await host.text("/etc/pve/.members")) === undefined)
    await become(isFounder ? own : decision === settled ? both : undefined);
  const hostKey = { type: "ssh-ed25519", key: "AAAA", fingerprint: "SHA256:x" };
  const contact = { ...unanswered(), shell: other, hostKey };
  return planSteps(decision, {
    ...{ host, self: SELF, options: OPTIONS, known: [known("pve1", PVE1.link0, { contact })] },
    assertStillFirst: async () => undefined,
  });
}

/** Does a step, or what it makes of the host where that takes a real Proxmox. */
async function apply(world: World, step: Step): Promise<void> {
  if (step.name === "create") {
    world.decision = founded;
    await world.become({ ...own });
  } else if (step.name === "dissolve") {
    world.decision = join;
    await world.become(undefined);
  } else if (step.name.startsWith("join ")) {
    world.decision = settled;
    await world.become(both);
  } else if (step.name === "corosync timeouts") {
    await world.become({ ...own });
  } else if (step.name !== "automatic rollback") {
    await step.do(world.host, () => undefined);
  }
}

const NOW = new Date().toISOString();
const at = (name: string, id: number): ClusterNode => {
  const link0 = `100.64.0.${id}`;
  return { name, id, link0, votes: 1, published: link0, online: true };
};
const [PVE1, PVE2] = [
  { ...at("pve1", 1), address: "100.64.0.1" },
  { ...at("pve2", 2), address: "100.64.0.2" },
];
const clusterOf = (members: ClusterNode[]): ClusterStatus => ({
  ...{ name: "tailmox", quorate: true, qdevice: false, members },
  ...{ expectedVotes: members.length, presentVotes: members.length },
});
const own: ClusterStatus = { ...clusterOf([PVE2]), provisional: true };
const both = clusterOf([PVE1, PVE2]);
const through = known("pve1", PVE1.link0).peer;
const create: Extract<Decision, { kind: "create" }> = { kind: "create", why: "", alone: false, without: [] };
const join: Extract<Decision, { kind: "join" }> = {
  ...{ kind: "join", cluster: clusterOf([PVE1]), through, confirmed: true },
};
const settled: PlannedDecision = { kind: "already member", cluster: both };
const founded: PlannedDecision = { kind: "already member", cluster: own };

function statusText(members: readonly ClusterNode[]): string {
  const rows = members.map(({ id, link0 }) => `0x0000000${id}          1 ${link0}\n`);
  const votes = `Expected votes: ${members.length}\nTotal votes: ${members.length}\n`;
  return `Quorate: Yes\n${votes}${rows.join("")}`;
}

function membersText(cluster: ClusterStatus | undefined): string {
  const list = (cluster?.members ?? []).map(({ name, id, link0 }) => [name, { id, online: 1, ip: link0 }]);
  const about = { name: cluster?.name, version: 1, nodes: list.length, quorate: 1 };
  return JSON.stringify({
    nodename: "pve2",
    version: 1,
    ...(cluster && { cluster: about, nodelist: Object.fromEntries(list) }),
  });
}

function confText({ name, members }: ClusterStatus, timers: string): string {
  const nodes = members.map(
    (one) => `  node {\n    name: ${one.name}\n    nodeid: ${one.id}\n    ring0_addr: ${one.link0}\n  }\n`,
  );
  return `nodelist {\n${nodes.join("")}}\ntotem {\n  cluster_name: ${name}\n${timers}}\n`;
}
