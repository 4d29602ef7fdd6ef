import { expect, test } from "bun:test";
import { openCluster } from "../../../../src/cluster/cluster.ts";
import { openGate } from "../../../../src/host/gate.ts";
import { openHost, type Writer } from "../../../../src/host/host.ts";
import { noJournal } from "../../../../src/host/log.ts";
import { linkFaults, moveLinks } from "../../../../src/membership/steps/move-links.ts";
import { parseCmap } from "../../../../src/pve/corosync/cmap.ts";
import { parseCorosyncConf } from "../../../../src/pve/corosync/conf.ts";
import { LOCAL_CONF, MASTER_CONF } from "../../../../src/pve/corosync/files.ts";
import { readLanState } from "../../../../src/state/records/lan-move.ts";
import { fakeHost } from "../../fake-host.ts";
import { confOf } from "../../health/cluster-of.ts";

const ON_LAN = confOf(5).replaceAll("100.64.0.", "10.0.0.");
const TAILNET = [{ number: 0, addresses: new Map([1, 2, 3].map((id) => [`pve${id}`, `100.64.0.${id}`])) }];

/** What corosync says that runs this file. */
function cmapOf(text: string, { connected = 1, mtu = 1397 } = {}): string {
  return (parseCorosyncConf(text)?.nodes ?? [])
    .flatMap(({ id, links }, index) =>
      [...links].flatMap(([link, address]) => [
        `nodelist.node.${index}.ring${link}_addr (str) = ${address}`,
        `stats.knet.node${id}.link${link}.connected (u8) = ${connected}`,
        `stats.knet.node${id}.link${link}.mtu (u32) = ${mtu}`,
      ]),
    )
    .join("\n");
}

/** A member whose corosync runs its own file; without the LAN nothing gets through, where the tailnet is broken. */
function member(isBroken: boolean) {
  const { transport, changes } = fakeHost({ [MASTER_CONF]: ON_LAN, [LOCAL_CONF]: ON_LAN }, {});
  const run: Writer["run"] = async (argv, options) => {
    const own = (await transport.text(LOCAL_CONF)) ?? "";
    const isUp = !isBroken || own.includes("10.0.0.");
    const said = await transport.run(argv[0] === "dd" && !isUp ? ["true"] : argv, options);
    if (argv[0] === "corosync-quorumtool") return { ...said, exitCode: isUp ? 0 : 2 };
    return argv[0] === "corosync-cmapctl"
      ? { ...said, stdout: cmapOf(own, { connected: Number(isUp) }) }
      : said;
  };
  const here = openHost({ ...transport, run }, openGate(noJournal), noJournal);
  return {
    here,
    transport,
    changes,
    ring: { cluster: openCluster(here), all: [here], onProgress: () => undefined, linkTimeoutMs: 0 },
  };
}

test("each edit is on the disks before the next one is made", async () => {
  const { here, ring, changes } = member(false);
  await moveLinks(ring, TAILNET);
  expect(await here.text(MASTER_CONF)).toBe(confOf(5));
  const order = changes.flatMap((line) => /^(?:run )?(write(?= \/etc\/pve)|sync) /.exec(line)?.[1] ?? []);
  expect(order.join(" ")).toBe("write sync write sync write sync write sync");
});

test("an edit that costs the quorum is rolled back through each node's own file", async () => {
  const { here, ring, changes } = member(true);
  await expect(moveLinks(ring, TAILNET)).rejects.toMatchObject({
    code: "E_LAN_MOVE",
    message: expect.stringContaining("removing link 0 failed: link 1 from pve1 to pve2"),
    likely: expect.stringContaining("the edit was rolled back"),
  });
  expect(changes).toContain(`write ${LOCAL_CONF}`);
  expect(await here.text(MASTER_CONF)).toContain("ring0_addr: 10.0.0.2\n    ring1_addr: 100.64.0.2");
});

test("that happens at once, and also if the QDevice keeps this node quorate", async () => {
  const [one, other] = [member(false), member(true)];
  // The other node's pmxcfs follows the edits until it is cut off.
  const follow = async () => {
    const [own, master] = await Promise.all([other.here.text(LOCAL_CONF), one.here.text(MASTER_CONF)]);
    if (other.changes.includes("run corosync-cfgtool -R") || !own?.includes("10.0.0.")) return;
    await other.transport.write(LOCAL_CONF, master ?? "", 0o644);
  };
  const cutOff = {
    ...other.here,
    run: (async (...args) => follow().then(() => other.here.run(...args))) as Writer["run"],
  };
  const ring = { ...one.ring, all: [one.here, cutOff], linkTimeoutMs: 600_000 };
  await expect(moveLinks(ring, TAILNET)).rejects.toThrow("removing link 0 failed");
  expect(await other.here.text(LOCAL_CONF)).toContain("ring0_addr: 10.0.0.2");
});

test("a node is not ready while it runs other links, or while only small packets get through", () => {
  const faults = (cmap: string) => linkFaults("pve1", parseCmap(cmap), ON_LAN)[0]?.what;
  expect(faults(cmapOf(ON_LAN))).toBeUndefined();
  expect(faults("")).toBe("corosync on pve1 does not respond");
  expect(faults(cmapOf(confOf(5)))).toBe("corosync on pve1 is not using the links in corosync.conf");
  expect(faults(cmapOf(ON_LAN, { mtu: 469 }))).toEndWith(
    "(10.0.0.2, UDP 5405) does not carry full-size packets yet",
  );
});

test("only an address on a device of the host's own is a LAN: not one of a tailnet, nor one that is gone", async () => {
  const state = (ifname: string, local: string, files = {}) => {
    const addresses = JSON.stringify([{ ifname, addr_info: [{ local, prefixlen: 24 }] }]);
    return readLanState(
      fakeHost({ [LOCAL_CONF]: ON_LAN, ...files }, { "ip -json": addresses }).transport,
      "pve1",
    );
  };
  expect(await state("vmbr0", "10.0.0.1")).toBe("on lan");
  expect(await state("tailscale0", "10.0.0.1")).toBeUndefined();
  expect(await state("vmbr0", "192.168.1.1")).toBeUndefined();
  const record = { "/etc/pve/tailmox-lan.json": '{"moving":"tailnet","members":{}}' };
  expect(await state("tailscale0", "10.0.0.1", record)).toBe("moving");
});

test("a link that is a name counts as what it means: undo would take Tailscale from under it", async () => {
  const state = (ifname: string) => {
    const answers = {
      "ip -json": JSON.stringify([{ ifname, addr_info: [{ local: "100.64.0.1", prefixlen: 32 }] }]),
      "getent ahosts": "100.64.0.1      STREAM pve1\n",
    };
    return readLanState(
      fakeHost({ [LOCAL_CONF]: ON_LAN.replace("10.0.0.1", "pve1") }, answers).transport,
      "pve1",
    );
  };
  expect([await state("tailscale0"), await state("vmbr0")]).toEqual([undefined, "on lan"]);
});
