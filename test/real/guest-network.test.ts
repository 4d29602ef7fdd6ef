import { afterAll, beforeAll, expect, test } from "bun:test";
import { waitForVotes } from "../../lab/flows/cut-and-return.ts";
import { PUBLIC_SERVER } from "../../lab/lan/plan.ts";
import { describeLab } from "../lab-only.ts";
import { succeeds, untilSaved } from "../scenarios/failovers.ts";
import { allFindingsOn } from "../scenarios/findings.ts";
import type { Fixture } from "../scenarios/fixture.ts";
import {
  answerAt,
  applyPolicy,
  canConnect,
  eventually,
  expectUnseen,
  laptopRoutes,
  listedOn,
  macOf,
  networkFindings,
  openConnection,
  placeOf,
  siteOf,
  startLanCluster,
  tailnetAddress,
  untilReaches,
} from "../scenarios/guest-lans.ts";
import { cutPower, switchOn, until, untilWritable } from "../scenarios/lan-site.ts";
import {
  CONTAINER,
  LANS_WITH_ZFS,
  type LinuxGuest,
  ROUTER,
  runInside,
  SHELL_PORT,
  startLinuxGuests,
  VM,
} from "./linux-guests.ts";

const NODES = ["pve1", "pve2"];
const GUESTS = [VM, CONTAINER];
const ECHO_PORT = 7;
const BOOT_MS = 180_000;

/** Proxmox's own QEMU and LXC networking, migration and firewall. Each test continues where the previous one ended. */
describeLab("a Linux VM and a container keep their addresses", () => {
  let lab: Fixture;
  let original: string;
  const configs = () =>
    lab.sh("pve1", `cat /etc/pve/qemu-server/${VM.id}.conf /etc/pve/lxc/${CONTAINER.id}.conf`);

  beforeAll(async () => {
    lab = await startLanCluster("real-guest-network", LANS_WITH_ZFS);
    await startLinuxGuests(lab);
    await expectReachedFrom("printer", GUESTS);
    original = await configs();
  });
  afterAll(() => lab.close());

  test("enable learns both addresses, which are in no configuration", async () => {
    await succeeds(lab, "pve1", "network enable");
    await applyPolicy(lab);

    await eventually(
      () => listedOn(lab, "pve2"),
      GUESTS.map(({ id, address }) => `${id} ${address} pve1: home LAN`),
    );
  });

  test("doctor finds that the firewall blocks the tunnel, and its command opens it", async () => {
    const rules = (ports: number[]) =>
      `[OPTIONS]\nenable: 1\n[RULES]\nIN ACCEPT -p tcp -dport ${ports.join()}`;
    await lab.sh(
      "pve1",
      `set -e; mkdir -p /etc/pve/firewall; cd /etc/pve/firewall
      echo '${rules([ECHO_PORT, 80, SHELL_PORT])}' >${VM.id}.fw; echo '${rules([80, SHELL_PORT])}' >${CONTAINER.id}.fw
      echo '${rules([22, 8006])} -source 100.64.0.0/10' >cluster.fw`,
    );
    for (const node of NODES) await until(lab, node, "iptables-save | grep PVEFW-HOST-IN");
    // Otherwise Tailscale accepts the tunnel's packets before Proxmox's rules apply.
    await lab.sh("pve2", "tailscale set --netfilter-mode=off");
    const blocked = async () => (await allFindingsOn(lab, "pve1")).find(({ id }) => id === "tunnel-blocked");

    await lab.sh("pve1", (await blocked())?.fix ?? "false");

    await eventually(blocked, undefined);
  });

  test("a connection from the home LAN survives a live migration", async () => {
    await migrateLive("pve2");

    await expectOffsite([VM]);
  });

  test("the container follows, reaches the VM, and stays behind its firewall", async () => {
    await succeeds(lab, "pve1", `migrate ${CONTAINER.id} pve2 --restart`);

    await expectOffsite(GUESTS);
    await expectReachedFrom("printer", GUESTS);
    expect(await inside(CONTAINER, `wget -qO- ${VM.address}`)).toBe(`${VM.name} ${CONTAINER.address}`);
    for (const client of ["laptop", "printer"]) {
      const probes = GUESTS.map(({ address }) => canConnect(placeOf(lab, client), address, ECHO_PORT));
      expect(await Promise.all(probes)).toEqual([true, false]);
    }
  });

  test("both migrate home, and get their original configuration", async () => {
    await migrateLive("pve1");
    await succeeds(lab, "pve1", `migrate ${CONTAINER.id} pve1 --restart`);

    await expectAtHome();
  });

  test("both fail over, and only the tailnet reaches them", async () => {
    await lab.sh("pve1", "sync");
    await cutPower(lab, ["pve1"]);
    await waitForVotes(lab.plan, [lab.host("pve2")], { quorate: false, votes: 1 });

    await succeeds(lab, "pve2", "failover pve1 --accept-risk node-is-off alive");

    await expectOffsite(GUESTS);
    expect(await answerAt(placeOf(lab, "printer"), VM.address)).toBeUndefined();
    // The VM keeps the new generation ID that the failover has given it.
    const generation = await lab.sh("pve2", `grep ^vmgenid /etc/pve/qemu-server/${VM.id}.conf`);
    expect(original).not.toContain(generation);
    original = original.replace(/^vmgenid.*\n/m, generation);
  });

  test("the home LAN reaches them when its node is back, and they fail back", async () => {
    await switchOn(lab, ["pve1"]);
    await untilWritable(lab, NODES);
    await untilSaved(lab);
    await expectReachedFrom("printer", GUESTS);

    for (const { id } of GUESTS) await succeeds(lab, "pve1", `migrate ${id} pve1 --restart`);

    await expectAtHome();
  });

  test("the service connects a VM that qm migrate has put on the other site's LAN", async () => {
    await lab.sh("pve1", `qm migrate ${VM.id} pve2 --online --with-local-disks`);
    await eventually(
      async () => (await lab.sh("pve2", `qm config ${VM.id}`)).includes("bridge=tmx"),
      true,
      100_000,
    );

    for (const client of ["laptop", "printer"]) await expectReachedFrom(client, [VM]);
    await eventually(() => networkFindings(lab, "pve1"), []);
  });

  function inside(guest: LinuxGuest, script: string): Promise<string> {
    return runInside(placeOf(lab, "laptop"), guest, script);
  }

  async function migrateLive(node: string): Promise<void> {
    const connection = await openConnection(placeOf(lab, "printer"), VM.address);
    await succeeds(lab, "pve1", `migrate ${VM.id} ${node} --rate 100mbit`);
    await expectReachedFrom("printer", [VM]);
    console.log(`The connection paused for ${await connection.end()} ms on the way to ${node}.`);
  }

  async function expectReachedFrom(client: string, guests: readonly LinuxGuest[]): Promise<void> {
    for (const { address, name } of guests) await untilReaches(placeOf(lab, client), address, name, BOOT_MS);
  }

  /** The laptop reaches the guests. They have DNS and the internet, but reach neither their node nor its LAN. */
  async function expectOffsite(guests: readonly LinuxGuest[]): Promise<void> {
    await expectReachedFrom("laptop", guests);
    const nas = "192.168.1.40";
    await untilReaches(placeOf(lab, "pve2"), nas, "nas");
    const closed = [`${nas}:80`, `${await tailnetAddress(lab, "pve2")}:22`];
    for (const guest of guests) {
      const download = `wget -qO- $(lab-device resolve ${ROUTER} ${PUBLIC_SERVER.name})`;
      await eventually(() => inside(guest, download), `server ${siteOf(lab, "pve2").wan?.address}`);
      for (const port of closed) expect(await inside(guest, `lab-device connect ${port}`)).toBe("closed");
      await expectUnseen(lab, "pve2", macOf(guest.id));
    }
  }

  async function expectAtHome(): Promise<void> {
    await expectReachedFrom("printer", GUESTS);
    expect(await configs()).toBe(original);
    await eventually(() => laptopRoutes(lab), []);
    await eventually(() => networkFindings(lab, "pve1"), []);
    for (const { id } of GUESTS) await expectUnseen(lab, "pve2", macOf(id));
  }
});
