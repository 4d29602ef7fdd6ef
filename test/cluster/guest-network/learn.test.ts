import { afterAll, beforeAll, expect, test } from "bun:test";
import { learnCards, withLearned } from "../../../src/guest-network/addresses.ts";
import { discoverOn, parseGivenLan } from "../../../src/guest-network/lans.ts";
import { stopListening } from "../../../src/guest-network/learn/listener.ts";
import { NETWORK_STATE, type NetworkTable } from "../../../src/state/records/network.ts";
import { describeLab } from "../../lab-only.ts";
import {
  addBridge,
  addDevice,
  addNode,
  connect,
  makeNamespace,
  type Namespace,
  removeSites,
  TAGGED_ROUTER,
  type TestNode,
  talk,
} from "./learn-sites.ts";

const ROUTER = "00:00:5e:00:01:01";

describeLab("discovering LANs and addresses with real packets", () => {
  let home: Namespace;
  let router: Namespace;
  let pve1: TestNode;
  let pve2: TestNode;
  let pve3: TestNode;
  let table: NetworkTable = { schemaVersion: 1, nodes: {}, lans: [], cards: [] };
  const vms = new Map<string, Namespace>();

  // pve1 and pve2 share a site. The site of pve3 is a clone of it, in which pve3 has even the addresses of pve2.
  beforeAll(async () => {
    const sites = [await makeNamespace("home"), await makeNamespace("other")] as const;
    for (const site of sites) await site.ip(...addBridge("lan"), ...addBridge("vlan20"));
    [home] = sites;
    router = await addDevice(home, "lan", ROUTER, "192.168.1.1");
    await addDevice(sites[1], "lan", ROUTER, "192.168.1.1");
    for (const site of sites) await addDevice(site, "vlan20", ROUTER, "192.168.20.1");
    await addDevice(home, "lan", "02:00:00:00:00:99", "192.168.1.99");
    router.start(TAGGED_ROUTER);
    const onlyTagged = "vlan id 30 accept; arp daddr ip 192.168.30.1 drop;";
    await home.must(
      ["nft", "-f", "-"],
      `table bridge t { chain c { type filter hook forward priority 0; ${onlyTagged} }; }\n`,
    );
    pve1 = await addNode("pve1", home, "02:00:00:00:00:11", "192.168.1.11");
    pve2 = await addNode("pve2", home, "02:00:00:00:00:12", "192.168.1.12");
    pve3 = await addNode("pve3", sites[1], "02:00:00:00:00:12", "192.168.1.12");
    for (const [node, site] of [
      [pve1, home],
      [pve2, home],
      [pve3, sites[1]],
    ] as const) {
      await connect(site, "vlan20", node, "eno1.20");
      await node.ip(...addBridge("vmbr0v20"), "link set eno1.20 master vmbr0v20 up");
    }
    const container =
      "net0: name=eth0,bridge=vmbr0,tag=20,hwaddr=BC:24:11:00:02:00,ip=192.168.20.5/24,gw=192.168.20.1\n";
    await pve1.configure({ id: "200", tool: "pct" }, container);
  });

  afterAll(removeSites);

  const discover = (...given: string[]) =>
    discoverOn(
      [pve1, pve2, pve3].map(({ name, readOnly, guests }) => ({ name, host: readOnly, guests })),
      table,
      given.map(parseGivenLan),
      [],
    );
  const learn = async (probe = false) => {
    table = withLearned(table, await learnCards(pve1.host, table, { probe }));
    expect(NETWORK_STATE.schema.parse(table)).toEqual(table);
  };
  const card = (id: string) => table.cards.find(({ guest }) => guest === id);
  const startVm = async (id: string, ...rest: [addresses: string[], options?: string, bridge?: string]) => {
    const vm = await pve1.startVm(id, ...rest);
    vms.set(id, vm);
    return vm;
  };

  test("tells cloned sites apart, and finds VLANs in which no node has an address", async () => {
    const { lans, skipped } = await discover(
      "pve1:vmbr0.30=192.168.30.1/24",
      "pve3:vmbr0.30=192.168.30.1/24",
    );
    const summary = lans.map(({ subnet, vlan, gatewayMac, bridges }) => [
      subnet,
      vlan,
      gatewayMac,
      Object.keys(bridges).join(),
    ]);
    expect(summary.toSorted()).toEqual([
      ["192.168.1.0/24", undefined, ROUTER, "pve1,pve2"],
      ["192.168.1.0/24", undefined, ROUTER, "pve3"],
      ["192.168.20.0/24", 20, ROUTER, "pve1,pve2"],
      ["192.168.30.0/24", 30, "02:00:00:00:30:01", "pve1,pve2"],
    ]);
    expect(skipped).toMatchObject([
      { node: "pve3", name: "vmbr0.30", why: "no gateway responds at 192.168.30.1" },
    ]);
    table = { ...table, lans };
    expect((await discover()).lans).toEqual(lans);
  });

  test("a dry run probes silent guests, also in a VLAN, and sends nothing for it to the LAN", async () => {
    await startVm("100", ["192.168.1.254"]);
    await startVm("101", ["192.168.20.7"], "bridge=vmbr0,tag=20", "vmbr0v20");
    const count = "arp operation request arp daddr ip 192.168.1.200 counter";
    await home.must(["nft", "-f", "-"], `add rule bridge t c ${count}\n`);
    const quiet = withLearned(table, await learnCards(pve1.readOnly, table, { probe: false, listen: false }));
    expect(quiet.cards.map(({ address }) => address)).toEqual([undefined, undefined, "192.168.20.5"]);
    table = withLearned(table, await learnCards(pve1.readOnly, table, { probe: true, listen: false }));
    expect(table.cards.map(({ address }) => address)).toEqual([
      "192.168.1.254",
      "192.168.20.7",
      "192.168.20.5",
    ]);
    expect(await home.must(["nft", "list", "table", "bridge", "t"])).toContain("counter packets 0 ");
    expect(await pve1.must(["nft", "list", "ruleset"])).toBe("");
  });

  test("hears a guest behind a firewall bridge, and follows a change of its address", async () => {
    await learn();
    await pve1.ip(
      ...addBridge("fwbr102i0"),
      "link add fwln102i0 type veth peer name fwpr102p0",
      "link set fwln102i0 master fwbr102i0 up",
      "link set fwpr102p0 master vmbr0 up",
    );
    const vm = await startVm("102", ["192.168.1.52"], "bridge=vmbr0,firewall=1", "fwbr102i0");
    await talk(vm, "192.168.1.52", "192.168.1.1");
    await learn();
    expect(card("102")).toMatchObject({ address: "192.168.1.52", addressFrom: "traffic" });
    await vm.ip("address flush dev eth0", "address add 192.168.1.62/24 dev eth0");
    await talk(vm, "192.168.1.62", "192.168.1.1");
    await learn();
    expect(card("102")?.address).toBe("192.168.1.62");
    expect(card("102")?.hasMoreAddresses).toBeUndefined();
    expect(await router.ip("neigh show 192.168.1.62")).toContain("bc:24:11:00:01:02");
  });

  test("keeps one of several addresses, whichever the guest used last", async () => {
    const vm = await startVm("103", ["192.168.1.73", "192.168.1.53"]);
    await talk(vm, "192.168.1.73", "192.168.1.1");
    await learn();
    await talk(vm, "192.168.1.53", "192.168.1.1");
    await learn();
    expect(card("103")).toMatchObject({ address: "192.168.1.73", hasMoreAddresses: true });
    const before = table;
    await talk(vm, "192.168.1.53", "192.168.1.1");
    await learn(true);
    expect(table).toEqual(before);
  });

  test("does not record the address of a node, a device, another guest or the gateway", async () => {
    const taken = { 104: "192.168.1.12", 105: "192.168.1.99", 106: "192.168.1.254", 107: "192.168.1.1" };
    for (const [id, address] of Object.entries(taken))
      await talk(await startVm(id, [address]), address, "192.168.1.201");
    await learn();
    expect(Object.keys(taken).map((id) => [card(id)?.address, card(id)?.refusal])).toEqual([
      [undefined, "its address 192.168.1.12 belongs to pve2"],
      [undefined, "its address 192.168.1.99 is also used by the device 02:00:00:00:00:99"],
      [undefined, "its address 192.168.1.254 is recorded for net0 of guest 100"],
      [undefined, "it is the router of 192.168.1.0/24"],
    ]);
    for (const id of Object.keys(taken)) await vms.get(id)?.ip("link delete eth0");
    const before = table;
    await learn(true);
    expect(table).toEqual(before);
  });

  test("notices a DHCP server", async () => {
    await talk(await startVm("108", ["192.168.1.58"]), "192.168.1.58", "192.168.1.99", 67);
    await learn();
    expect(table.cards.flatMap(({ guest, isDhcpServer }) => (isDhcpServer ? guest : []))).toEqual(["108"]);
  });

  test("listens again after its rules were flushed, forgets no address, and stops without a trace", async () => {
    const before = table.cards.map(({ address }) => address);
    await pve1.must(["nft", "flush", "table", "bridge", "tailmox_learn"]);
    await learn();
    expect(table.cards.map(({ address }) => address)).toEqual(before);
    expect(await pve1.must(["nft", "list", "ruleset"])).toContain("update @addresses");
    await stopListening(pve1.host);
    expect(await pve1.must(["nft", "list", "ruleset"])).toBe("");
    await stopListening(pve1.readOnly);
  });
});
