import { expect, test } from "bun:test";
import { readMembership } from "../../../../src/cluster/membership.ts";
import { openGate } from "../../../../src/host/gate.ts";
import { type Host, openHost, type Writer } from "../../../../src/host/host.ts";
import { noJournal } from "../../../../src/host/log.ts";
import { planAddressChange } from "../../../../src/membership/up/change-address.ts";
import { parseCorosyncConf } from "../../../../src/pve/corosync/conf.ts";
import { type FakeHost, fakeHost } from "../../fake-host.ts";
import { endedAfter } from "../ended-after.ts";

const [OLD, NEW] = ["100.64.0.3", "100.64.0.9"];
const CONF = "/etc/corosync/corosync.conf";
const MASTER = "/etc/pve/corosync.conf";

test("the other nodes get the new address, and this node starts with their list", async () => {
  const world = cluster();
  await move(world);
  expectMoved(world, await listOf(world.here));
});

test("corosync is stopped here while the other nodes still list the old address", async () => {
  const world = cluster();
  let listAtStop: string | undefined;
  await move(world, ({ transport }) => ({
    ...transport,
    run: async (argv, options) => {
      if (argv.join(" ") === "systemctl stop corosync")
        listAtStop = await world.others.pve1?.transport.text(MASTER);
      return transport.run(argv, options);
    },
  }));
  expect(listAtStop).toContain(OLD);
});

test("corosync-qdevice, which has stopped with corosync, is started again", async () => {
  const world = cluster({ conf: `${confOf(4)}quorum {\n  device {\n    model: net\n  }\n}\n` });
  await move(world);
  expect(world.here.changes).toContain("run systemctl start --no-block corosync-qdevice");
});

test("a run that is killed after any change reaches the same result when it is repeated", async () => {
  const whole = cluster();
  await move(whole);
  const count = whole.changed.length;
  expect(count).toBeGreaterThan(6);
  for (let after = 1; after < count; after++) {
    const world = cluster();
    const died = Promise.withResolvers<void>();
    const dying = ({ transport }: FakeHost) => endedAfter(transport, world.changed, after, died.resolve);
    await Promise.race([move(world, dying), died.promise]);
    // Once this host is a member again there is no new address any more: the rest is what up does on any member.
    if (
      parseCorosyncConf((await world.here.transport.text(MASTER)) ?? "")?.nodes.every(
        ({ links }) => links.get(0) !== OLD,
      )
    )
      continue;
    await move(world);
    expectMoved(world, await listOf(world.here));
  }
}, 300_000);

test("nothing is changed while another node is offline or unreachable", async () => {
  const away = cluster({ present: [1] });
  await expect(move(away)).rejects.toMatchObject({ code: "E_CLUSTER_NOT_WHOLE" });
  const silent = cluster();
  await expect(move(silent, undefined, ["pve2"])).rejects.toMatchObject({ code: "E_CLUSTER_NOT_WHOLE" });
  expect([away.changed.length, silent.changed.length]).toEqual([0, 0]);
});

test("a cluster with a second link is refused with advice that applies to it", async () => {
  const world = cluster({
    conf: confOf(4).replace(/ring0_addr: \S+\.(\d+)/g, "$&\n    ring1_addr: 192.168.1.$1"),
  });
  await expect(move(world)).rejects.toMatchObject({
    fix: expect.stringContaining("change the address manually"),
  });
  expect(world.changed.length).toBe(0);
});

interface World {
  readonly here: FakeHost;
  readonly others: Readonly<Record<string, FakeHost>>;
  /** On all hosts together. */
  readonly changed: { readonly length: number };
}

/** pve3 has a new address; pve1 and pve2 have one /etc/pve, on pve1. */
function cluster({ present = [1, 2], conf = confOf(4) } = {}): World {
  const members = JSON.stringify({
    nodename: "pve1",
    version: 3,
    cluster: { name: "tailmox", version: 4, nodes: 3, quorate: 1 },
  });
  const files = { [CONF]: conf, [MASTER]: conf, "/etc/pve/.members": members };
  const status = `Quorate:          ${present.length > 1 ? "Yes" : "No"}\nExpected votes:   3\nTotal votes:      ${present.length}\n${present.map((id) => `0x0000000${id}          1 100.64.0.${id}\n`).join("")}`;
  const version = (text = "") => `totem.config_version (u64) = ${parseCorosyncConf(text)?.configVersion}\n`;
  const quiet = { "systemctl show": "", "uname -n": "pve1\n" };
  const one = fakeHost(
    files,
    { ...quiet, "corosync-quorumtool -siH": status, "corosync-cmapctl": version(confOf(4)) },
    (_, held, answers) => {
      answers["corosync-cmapctl"] = version(held.get(MASTER));
      return undefined;
    },
  );
  const two: FakeHost = { changes: [], transport: { ...one.transport, name: "pve2" } };
  const here = fakeHost(files, { ...quiet, "corosync-quorumtool -siH": "" }, (line, held) => {
    if (line === "systemctl start corosync") held.set(MASTER, held.get(CONF) ?? "");
    return undefined;
  });
  return {
    here,
    others: { pve1: one, pve2: two },
    changed: {
      get length() {
        return one.changes.length + here.changes.length;
      },
    },
  };
}

async function move(
  { here, others }: World,
  way: (host: FakeHost) => Writer = ({ transport }) => transport,
  unreached: readonly string[] = [],
): Promise<void> {
  const gate = openGate(noJournal);
  const open = (host: FakeHost): Host => openHost(way(host), gate, noJournal);
  const host = open(here);
  const place = await readMembership(host);
  if (place.kind !== "member") throw new Error("no member");
  const refusal = { why: "address changed", cluster: place.cluster, listed: OLD, now: NEW } as const;
  const reach = async ({ name }: { readonly name: string }) => {
    const found = others[name];
    return found && !unreached.includes(name) ? open(found) : "does not answer";
  };
  const { step, cluster } = await planAddressChange({ node: "pve3", refusal, reach });
  expect(cluster.members.find(({ name }) => name === "pve3")?.link0).toBe(NEW);
  await step.do(host, () => undefined);
}

async function listOf({ transport }: FakeHost): Promise<string> {
  return (await transport.text(CONF)) ?? "";
}

function expectMoved({ here }: World, text: string): void {
  const conf = parseCorosyncConf(text);
  expect(conf?.nodes.find(({ name }) => name === "pve3")).toMatchObject({
    id: 3,
    links: new Map([[0, NEW]]),
  });
  expect(conf?.nodes.length).toBe(3);
  expect(conf?.configVersion).toBe(6);
  expect(here.changes).toContain("run systemctl start corosync");
}

function confOf(version: number): string {
  const nodes = [1, 2, 3].map(
    (id) =>
      `  node {\n    name: pve${id}\n    nodeid: ${id}\n    quorum_votes: 1\n    ring0_addr: 100.64.0.${id}\n  }\n`,
  );
  return `nodelist {\n${nodes.join("")}}\n\ntotem {\n  cluster_name: tailmox\n  config_version: ${version}\n}\n`;
}
