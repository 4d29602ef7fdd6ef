import { afterAll, beforeAll, expect, test } from "bun:test";
import { takeDown } from "../../lab/down.ts";
import { waitForVotes } from "../../lab/flows/cut-and-return.ts";
import { onRoots } from "../../lab/images/roots.ts";
import { bootHost } from "../../lab/machines/boot.ts";
import { entering } from "../../lab/machines/exec.ts";
import { crashHost } from "../../lab/machines/power.ts";
import { planLab } from "../../lab/plan.ts";
import { parseScenario } from "../../lab/scenarios/load.ts";
import withQdevice from "../../lab/scenarios/qdevice.ts";
import { loginServer } from "../../lab/tailnet/login-server.ts";
import { readPolicy } from "../../lab/tailnet/policy.ts";
import { labUp } from "../../lab/up.ts";
import { NO_POINTS_TAG } from "../../src/pve/guests/snapshots.ts";
import { describeLab } from "../lab-only.ts";
import { openingLinks, removeAllowAll, saveShownPolicy } from "../manual/tailnet.ts";
import { runOnTerminal } from "../manual/terminal.ts";
import {
  deleteKept,
  makeBootable,
  obeyShutdown,
  runningOn,
  SMALL_DISK,
  succeeds,
  untilSaved,
} from "./failovers.ts";
import { untilFirstTest } from "./first-test.ts";
import { type Fixture, fixtureOf, STARTABLE } from "./fixture.ts";
import { until, untilWritable } from "./lan-site.ts";
import { BOTH, DATA } from "./replicas.ts";
import { fillVolume } from "./volumes.ts";
import { WEBHOOK_SERVER } from "./webhook-server.ts";

/** Each test continues where the one before ended. real/guide follows the manual on two default hosts. */
describeLab("setup on a terminal, with ZFS, a QDevice and every stage", () => {
  let lab: Fixture;

  beforeAll(async () => {
    lab = await bootHosts("setup-on-terminal");
    for (const host of BOTH) await until(lab, host, "pvesh get /version");
    await lab.sh("pve1", `echo '${INSTALLER_STORAGES}' > /etc/pve/storage.cfg`);
    await lab.sh("pve2", `pvesm add zfspool local-zfs --pool ${DATA} --content images,rootdir --sparse 1`);
    await lab.sh("pve2", "grep mountpoint /etc/pve/storage.cfg");
    // Debian's QEMU cannot take Proxmox's snapshot of a running VM, so it gets no scheduled ones.
    const options = `--onboot 1 --tags ${NO_POINTS_TAG} --scsi0 ${SMALL_DISK}`;
    await lab.sh("pve1", `qm create 100 --name web ${STARTABLE} ${options}`);
    await fillVolume(lab, "pve1", "vm-100-disk-0", 12);
    await makeBootable(lab, "pve1");
    // To QEMU, the replica that setup is going to test is the lab's scratch disk.
    await makeBootable(lab, "pve2", "/dev/lab-zfs-scratch");
    await lab.sh("pve1", "qm start 100");
    const key = (await lab.sh("pve2", "cat /root/.ssh/id_rsa.pub")).trim();
    await lab.sh("witness", `mkdir -p /root/.ssh; echo '${key}' >> /root/.ssh/authorized_keys`);
    await lab.sh("witness", WEBHOOK_SERVER);
  });
  afterAll(() => lab.close());

  async function typeSetup(host: string, options: string): Promise<string> {
    const enter = await entering(lab.plan, lab.host(host));
    const typed = `tailmox setup ${options} --login-server ${loginServer(lab.plan)}`;
    const session = runOnTerminal(enter, typed, (...asked) => answer(lab, ...asked));
    const { status, screen } = await openingLinks(lab, session);
    console.log(screen.join("\n"));
    expect(status).toBe(0);
    return screen.join("\n");
  }

  test("it ends with a passed test failover, and the cluster needs only tailmox's rules", async () => {
    await typeSetup("pve1", "");
    const screen = await typeSetup("pve2", "--join pve1");

    expect(screen).toMatch(/qdevice +done.*guest-network +done.*test-failover +(?:waiting|done)/s);
    expect(await untilFirstTest(lab, ["pve1", "pve2"])).toMatch(
      /Last test failover: .*, (\d+) of \1 guests? started/,
    );
    expect(screen).not.toContain(WEBHOOK_PATH);
    expect(await lab.sh("witness", "cat /root/told")).toContain("Test of the tailmox monitor");
    await removeAllowAll(lab);
  });

  test("a failover while the QDevice is down as well", async () => {
    for (const host of ["witness", "pve1"]) await crashHost(lab.plan, lab.host(host));
    await waitForVotes(lab.plan, [lab.host("pve2")], { quorate: false, votes: 1 });
    await lab.sh("pve2", "tailmox failover pve1 --yes --accept-risk node-is-off alive");
    expect(await runningOn(lab, "pve2")).toEqual([100]);

    for (const host of ["witness", "pve1"]) await bootHost(lab.plan, lab.host(host));
    await untilSaved(lab);
    await untilWritable(lab, BOTH, 3);
    expect(await runningOn(lab, "pve1")).toEqual([]);
    await deleteKept(lab);
    await makeBootable(lab, "pve1");
    await obeyShutdown(lab, "pve2", 100);
    await succeeds(lab, "pve2", "failback");
  });
});

/** What Proxmox's installer writes on ZFS. Unlike `pvesm add`, it leaves out the mount point. */
const INSTALLER_STORAGES = `dir: local
\tpath /var/lib/vz
\tcontent iso,vztmpl,backup,import

zfspool: local-zfs
\tpool ${DATA}
\tsparse
\tcontent images,rootdir`;

/** Boots two Proxmox hosts with ZFS behind routers, and a plain Debian host for the QDevice. None has Tailscale. */
async function bootHosts(name: string): Promise<Fixture> {
  const hosts = withQdevice.hosts.map((host) => ({
    ...host,
    ...{ release: "pve9", tailscale: false, zfs: host.name !== "witness" },
  }));
  const sites = withQdevice.sites.map((site, index) =>
    site.name === "rented" ? site : { ...site, nat: true, lan: { subnet: `192.168.${index + 1}.0/24` } },
  );
  const scenario = onRoots(
    parseScenario({ ...withQdevice, name, tailnet: "hosted", sites, hosts }, name),
    [],
  );
  await takeDown(planLab(name, scenario));
  return fixtureOf(await labUp(name, scenario));
}

const [CTRL_C, CTRL_D, ENTER, DOWN] = ["\x03", "\x04", "\r", "\x1b[B"];
const WEBHOOK_PATH = "/secret-topic";

/** The keys that select every stage of setup's list. */
function selectAll(question: string): string {
  const boxes = question.match(/[◻◼]/g) ?? [];
  return boxes.map((box) => (box === "◻" ? " " : "")).join(DOWN) + ENTER;
}

/** Agrees to everything. A question that it does not know is cancelled, which makes the command fail. */
async function answer(lab: Fixture, question: string, screen: readonly string[]): Promise<string> {
  const { plan } = lab;
  const witness = lab.host("witness").wan?.address;
  if (question.startsWith("Paste the policy")) return `${await readPolicy(plan)}${CTRL_D}`;
  if (question.includes("Have you saved it?")) await saveShownPolicy(lab, screen);
  if (question.includes("Which stages")) return selectAll(question);
  if (/● Yes \/|● Show me what to paste/.test(question)) return ENTER;
  if (/Yes \/ . No/.test(question)) return "y";
  if (/type "?yes|yes\/no/i.test(question)) return `yes${ENTER}`;
  if (question.includes("SSH destination")) return `root@${witness}${ENTER}`;
  if (question.includes("Heartbeat URL")) return ENTER;
  if (question.includes("Webhook URL")) return `http://${witness}:9000${WEBHOOK_PATH}${ENTER}`;
  const host = plan.hosts.find(({ name }) => question.includes(name));
  if (host && question.includes("Name of the site")) return `${host.site}${ENTER}`;
  return host && /password/i.test(question) ? `${host.password}${ENTER}` : CTRL_C;
}
