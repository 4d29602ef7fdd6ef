import { afterAll, beforeAll, expect, test } from "bun:test";
import { setLink } from "../../lab/fabric/relay-control.ts";
import { bootHost } from "../../lab/machines/boot.ts";
import { entering } from "../../lab/machines/exec.ts";
import { shutdownHost } from "../../lab/machines/power.ts";
import { loginServer } from "../../lab/tailnet/login-server.ts";
import { describeLab } from "../lab-only.ts";
import { container } from "../manual/story.ts";
import { runOnTerminal } from "../manual/terminal.ts";
import { until } from "../scenarios/lan-site.ts";
import { type DefaultHosts, HOSTS, prepareDefaultHosts } from "./default-hosts.ts";
import { makeNeverUpdated, NEW_KERNEL, OLD_KERNEL } from "./never-updated.ts";
import { answerWithEnter } from "./setup-with-enter.ts";

const [ENTER, DOWN] = ["\r", "\x1b[B"];
const CHECKSUM = "/bin/md5sum /srv/photos.tar";

/** Each test continues where the one before ended. */
describeLab("two hosts that have never been updated, with a slow uplink", () => {
  let hosts: DefaultHosts;

  beforeAll(async () => {
    hosts = await prepareDefaultHosts("slow-start", [], {
      first: container("files", "192.168.1", 500),
      second: "true",
    });
    const { lab, install } = hosts;
    await setLink(lab.plan, "router-home", "router-parents", { rateMbit: 6, queueBytes: 200_000 });
    for (const host of HOSTS) {
      await makeNeverUpdated(lab, host);
      await lab.sh(host, install);
    }
  });
  afterAll(() => hosts?.lab.close());

  /** `keys` answers the questions that contain its names. All others get their defaults. */
  async function type(host: string, command: string, keys: Record<string, string> = {}): Promise<string> {
    const { lab } = hosts;
    const { status, screen } = await runOnTerminal(
      await entering(lab.plan, lab.host(host)),
      command,
      (question, shown) =>
        Object.entries(keys).find(([words]) => question.includes(words))?.[1] ??
        answerWithEnter(hosts, host, question, shown),
    );
    console.log(screen.join("\n"));
    expect(status).toBe(0);
    return screen.join(" ").replace(/\s+/g, " ");
  }

  const setup = (host: string, options: string, keys?: Record<string, string>) =>
    type(host, `tailmox setup ${options} --login-server ${loginServer(hosts.lab.plan)}`, keys);

  test("Enter switches the repositories and installs the kernel, and setup continues after the owner's reboot", async () => {
    const { lab } = hosts;
    expect(await lab.holds("first", "apt-get update --error-on=any")).toBe(false);

    const screen = await setup("first", "", { "get its new kernel": ENTER });

    expect(screen).toContain(
      "disable the enterprise repositories in ceph.sources and pve-enterprise.sources",
    );
    expect(await lab.sh("first", "apt-get update --error-on=any")).toContain("download.proxmox.com");
    expect(await lab.sh("first", "uname -r; pct status 100")).toBe(`${OLD_KERNEL}\nstatus: running\n`);
    await shutdownHost(lab.plan, lab.host("first"), 600_000);
    await bootHost(lab.plan, lab.host("first"));
    await until(lab, "first", "pct status 100 | grep -q running");
    expect(await setup("first", "")).not.toContain("kernel");
  });

  test("setup reboots the second host when asked to, and the old kernel is the fallback", async () => {
    const { lab } = hosts;

    await setup("second", "--join pve", { "get its new kernel": DOWN + ENTER });

    await until(lab, "second", `uname -r | grep -qx ${NEW_KERNEL} && pvesh get /version`);
    expect(await lab.sh("second", "cat /boot/after-power-cycle")).toBe(`${OLD_KERNEL}\n`);
  });

  test("the join ends the kernel's trial, and does not wait for the initial sync", async () => {
    const screen = await setup("second", "--join pve");

    expect(await hosts.lab.sh("second", "cat /boot/default")).toBe("");
    expect(screen).toContain("The result of the test failover is sent to you like an alert.");
  });

  test("the test failover follows the sync by itself, and its result is the only news", async () => {
    const { lab } = hosts;

    await lab.sh("hooks", "until grep -q 'first test failover' /root/told; do sleep 5; done", 2_700_000);

    await Bun.sleep(90_000);
    const told = (await lab.sh("hooks", "grep -v 'Test of the tailmox monitor' /root/told")).trim();
    expect(told.split("\n")).toEqual([expect.stringContaining("first test failover: 1 of 1 guest started")]);
    expect(await lab.sh("second", "pct list")).toBe("");
  });

  test("the replica that the owner keeps at the end of replication brings a deleted guest back", async () => {
    const { lab } = hosts;
    const checksum = await lab.sh("first", `lxc-attach 100 -- ${CHECKSUM}`);

    const screen = await type("first", "tailmox replicate 100 pve2 --remove", {
      "Delete the replica?": "n",
      "keep the replica?": "y",
    });

    expect(screen).toContain("This is the only replica of guest 100.");
    await until(lab, "first", "pct stop 100");
    await until(lab, "first", "pct destroy 100 --purge");
    // The other node needs a few seconds to notice the deletion.
    await until(lab, "first", "tailmox restore 100 --list | grep -q ^deleted-");
    expect(await type("first", "tailmox restore 100", { "Continue?": "y" })).toContain("is back on pve2");
    expect(await lab.sh("second", `pct start 100 && lxc-attach 100 -- ${CHECKSUM}`)).toBe(checksum);
  });
});
