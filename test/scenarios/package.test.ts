import { afterAll, beforeAll, expect, test } from "bun:test";
import { mkdtemp, readdir, readFile, rm } from "node:fs/promises";
import { join } from "node:path";
import { putFile } from "../../lab/machines/exec.ts";
import { ensureExecutable, writeSums } from "../../scripts/build.ts";
import { makePackage } from "../../scripts/package.ts";
import { INSTALLER, sign } from "../../scripts/release.ts";
import { runOk } from "../../scripts/run-ok.ts";
import { poll } from "../../src/host/run.ts";
import { describeLab } from "../lab-only.ts";
import { type Fixture, startFixture } from "./fixture.ts";
import { until } from "./lan-site.ts";
import { expectPromptStops } from "./stopping.ts";

const HOSTS = ["pve1", "pve2"] as const;

/** One host of each release gets the package by install.sh, is clustered by it, and upgraded under way. */
describeLab("the package", () => {
  let folder: string;
  let key: string;
  let fixture: Fixture;

  beforeAll(async () => {
    folder = await mkdtemp("/tmp/tailmox-release-");
    await runOk(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-C", "", "-f", join(folder, "key")]);
    key = (await readFile(join(folder, "key.pub"), "utf8")).trim();
    fixture = await startFixture("proof-package", {
      sites: [{ name: "a" }, { name: "b" }],
      hosts: [
        { name: "pve1", site: "a", release: "pve9", tailscale: true },
        { name: "pve2", site: "b", release: "pve8", tailscale: true },
      ],
    });
    for (const version of ["1.0.0", "1.0.1"]) await release(version);
  });
  afterAll(async () => {
    await fixture?.close();
    await rm(folder, { recursive: true });
  });

  test("is not installed with a wrong signature or a wrong checksum, and nothing is changed", async () => {
    const state = "dpkg-query -W tailmox 2>&1; sha256sum /usr/bin/tailmox";
    const before = await fixture.sh("pve1", state);
    const other = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIFK1mBlyy2k2sjYH4LVfkIq1uWwdxbL4vRdS0vUJcP0k";
    const unsigned = await fixture.sh("pve1", `${install("1.0.0", other)} 2>&1 || true`);
    expect(unsigned).toContain("is not signed by");
    await fixture.sh("pve1", `cp -r /root/1.0.0 /root/damaged; echo >> /root/damaged/${DEB("1.0.0")}`);
    const damaged = await fixture.sh("pve1", `${install("damaged")} 2>&1 || true`);
    expect(damaged).toContain("is damaged, or not the one that was signed. Nothing was changed.");
    expect(await fixture.sh("pve1", state)).toBe(before);
  });

  test("is installed over the program that tailmox itself had put there", async () => {
    for (const host of HOSTS) {
      expect(await fixture.sh(host, install("1.0.0"))).toContain("Next: tailmox setup");
      expect(await fixture.sh(host, "dpkg --verify tailmox; dpkg-query -W tailmox")).toBe("tailmox\t1.0.0\n");
    }
  });

  test("is upgraded in the middle of a join, which goes on, and is not removed then", async () => {
    expect((await fixture.up("pve1")).exitCode).toBe(0);
    const joining = fixture.up("pve2");
    const isJoining = () => fixture.holds("pve2", "systemctl is-active tailmox-guard.timer");
    expect(await poll(120_000, 200, async () => ((await isJoining()) ? true : undefined))).toBe(true);
    expect(await fixture.sh("pve2", "apt-get remove --yes tailmox 2>&1 || true")).toContain(
      "Cannot remove tailmox while it is changing this host",
    );
    await fixture.sh("pve2", install("1.0.1"));
    expect((await joining).exitCode).toBe(0);
    expect(await votes("pve1")).toBe("2");
  });

  test("restarts the monitor with an upgrade, and nothing else", async () => {
    expect((await fixture.tailmox("pve1", "monitor", "on", "--yes")).exitCode).toBe(0);
    const started = async () =>
      (await fixture.sh("pve1", `systemctl show -P MainPID ${UNITS.join(" ")}`)).split("\n").filter(Boolean);
    const before = await started();
    await fixture.sh("pve1", install("1.0.1"));
    await until(fixture, "pve1", "systemctl show -P ActiveState tailmox-config | grep -x inactive");
    const after = await started();
    expect(before).not.toContain("0");
    expect(UNITS.filter((_, place) => before[place] !== after[place])).toEqual(["tailmox-monitor"]);
  });

  test("has a monitor that stops promptly", () =>
    expectPromptStops(fixture, "pve1", ["tailmox-monitor", "tailmox-monitor-reader"]));

  test("goes from one node to the other with upgrade --tailmox-only, and dpkg knows it there", async () => {
    const version = (await fixture.sh("pve1", "tailmox --version")).replace("tailmox", "").trim();
    for (const [host, one] of [
      ["pve1", version],
      ["pve2", "0.0.1"],
    ] as const) {
      await release(one);
      await fixture.sh(host, `${install(one)} --allow-downgrades`);
    }
    const upgrade = () => fixture.sh("pve1", "tailmox upgrade --tailmox-only --yes", 600_000);
    expect(await upgrade()).toContain("All nodes have the same tailmox.");
    expect(await fixture.sh("pve2", "dpkg --verify tailmox; dpkg-query -W tailmox")).toBe(
      `tailmox\t${version.replace("-", "~")}\n`,
    );
    expect(await upgrade()).toContain("Nothing to do");
    expect(await votes("pve2")).toBe("2");
  });

  test("leaves the cluster alone when it is removed, and says what stays", async () => {
    for (const host of HOSTS) {
      // The hosts are at two sites, so neither has a LAN fallback of its own.
      await fixture.sh(host, "mkdir -p /etc/tailmox; touch /etc/tailmox/house");
      const said = await fixture.sh(host, "apt-get purge --yes tailmox 2>&1");
      expect(said).toContain("The cluster, Tailscale and your guests are unchanged.");
      expect(said).toMatch(/^ {2}\/var\/lib\/tailmox\r?$/m);
      expect(await fixture.holds(host, "test -e /etc/tailmox/house -a -s /var/log/tailmox.log")).toBe(true);
      expect(await fixture.holds(host, "command -v tailmox || systemctl is-active tailmox-monitor")).toBe(
        false,
      );
    }
    expect(await votes("pve2")).toBe("2");
  });

  /** As `npm run package -- --sign KEY` makes it, and on both hosts. */
  async function release(version: string): Promise<void> {
    const into = join(folder, version);
    const spec = { arch: process.arch === "arm64" ? "arm64" : "amd64", version, into } as const;
    const deb = await makePackage({ ...spec, executable: await ensureExecutable(), date: new Date() });
    await sign(await writeSums([deb], into), join(folder, "key"));
    for (const host of HOSTS) {
      await fixture.sh(host, `mkdir /root/${version}`);
      await putFile(fixture.plan, fixture.host(host), INSTALLER, "/root/install.sh");
      for (const file of await readdir(into)) {
        await putFile(fixture.plan, fixture.host(host), join(into, file), `/root/${version}/${file}`);
      }
    }
  }

  function install(from: string, signer = key): string {
    return `TAILMOX_KEY='${signer}' sh /root/install.sh /root/${from}`;
  }

  async function votes(host: string): Promise<string> {
    return (await fixture.sh(host, "pvecm status | sed -n 's/^Total votes: *//p'")).trim();
  }
});

const DEB = (version: string) => `tailmox_${version}_${process.arch === "arm64" ? "arm64" : "amd64"}.deb`;
const UNITS = ["corosync", "tailscaled", "pve-cluster", "tailmox-monitor-reader", "tailmox-monitor"];
