import { afterAll, beforeAll, expect, test } from "bun:test";
import lans from "../../lab/scenarios/lans.ts";
import { describeLab } from "../lab-only.ts";
import { newJob, SMALL_DISK, succeeds, untilSaved } from "./failovers.ts";
import type { Fixture } from "./fixture.ts";
import {
  answerAt,
  applyPolicy,
  configOf,
  eventually,
  networkFindings,
  placeOf,
  startGuest,
  startLanCluster,
  untilReaches,
} from "./guest-lans.ts";
import { cutPower, switchOn, until, untilWritable } from "./lan-site.ts";
import { DATA } from "./replicas.ts";

const ADDRESS = "192.168.1.60";
const WHY = "net0 has a static address of 192.168.1.0/24, but the LAN of pve2 is 192.168.178.0/24";

/** VM 100 has a static address at home, and the guest network is off. Each test continues where the previous one ended. */
describeLab("the guest network is enabled only after a failover", () => {
  let lab: Fixture;
  const cardOn = async (node: string) => /^net0.*/m.exec(await configOf(lab, node, 100))?.[0];
  let card: string | undefined;

  beforeAll(async () => {
    const parents = { subnet: "192.168.178.0/24", devices: { nas: "192.168.178.40" } };
    lab = await startLanCluster("guest-network-late", {
      ...lans,
      sites: [
        ...lans.sites.map((site) => (site.name === "parents" ? { ...site, lan: parents } : site)),
        { name: "rented" },
      ],
      hosts: [
        { name: "pve1", site: "home", release: "pve9", tailscale: true, zfs: true },
        { name: "pve2", site: "parents", release: "pve9", tailscale: true, zfs: true },
        { name: "pve3", site: "rented", release: "pve9", tailscale: true },
        ...lans.hosts.filter(({ name }) => name === "laptop"),
      ],
    });
    await lab.sh("pve1", `pvesm add zfspool local-zfs --pool ${DATA} --content images --nodes pve1,pve2`);
    await startGuest(lab, 100, { address: ADDRESS, options: `--onboot 1 --scsi0 ${SMALL_DISK}` });
    // The mock creates no cloud-init drive.
    const cloudInit = `ide2: local-zfs:vm-100-cloudinit,media=cdrom\\nipconfig0: ip=${ADDRESS}/24,gw=192.168.1.1`;
    await lab.sh("pve1", `printf '${cloudInit}\\n' >> /etc/pve/qemu-server/100.conf`);
    await lab.sh("pve1", newJob("100-0", "pve2"));
    await untilReaches(placeOf(lab, "printer"), ADDRESS, "100@pve1");
    card = await cardOn("pve1");
  });
  afterAll(() => lab.close());

  test("the nodes record their LANs by themselves, and status names the guest", async () => {
    for (const node of ["pve1", "pve2", "pve3"]) await lab.sh(node, "systemctl start tailmox-config.service");
    const { text } = await lab.tailmox("pve2", "status");
    expect(text.replace(/\s+/g, " ")).toContain(`100: NOT REACHABLE: ${WHY}`);
  });

  test("after the failover nobody reaches the guest, until the owner follows the advice of its plan", async () => {
    await lab.sh("pve1", "sync");
    await cutPower(lab, ["pve1"]);
    await until(lab, "pve2", "grep -q 'pve1.*online.: 0' /etc/pve/.members");
    await untilWritable(lab, ["pve2"], 2);
    const plan = (await succeeds(lab, "pve2", "failover pve1 --accept-risk alive")).replace(/\s+/g, " ");
    expect(plan).toContain(WHY);
    expect(plan).toContain(`policy print --guest-subnet ${ADDRESS} tailmox network enable`);
    expect(await answerAt(placeOf(lab, "laptop"), ADDRESS)).toBeUndefined();

    expect(await lab.sh("pve2", `tailmox tailnet policy print --guest-subnet ${ADDRESS}`)).toContain(ADDRESS);
    await applyPolicy(lab, "pve2", "--guest-subnet", ADDRESS);
    await succeeds(lab, "pve2", "network enable");

    await untilReaches(placeOf(lab, "laptop"), ADDRESS, "100@pve2");
  });

  test("the home node joins the guest network when it returns, and the failback restores the card", async () => {
    await switchOn(lab, ["pve1"]);
    await untilWritable(lab, ["pve1", "pve2", "pve3"]);
    await untilSaved(lab);
    await lab.sh("pve1", "systemctl start tailmox-config.service");
    await untilReaches(placeOf(lab, "printer"), ADDRESS, "100@pve2", 120_000);

    await succeeds(lab, "pve1", "migrate 100 pve1 --restart");

    await untilReaches(placeOf(lab, "printer"), ADDRESS, "100@pve1");
    expect(await cardOn("pve1")).toBe(card);
    await eventually(() => networkFindings(lab, "pve1"), []);
  });
});
