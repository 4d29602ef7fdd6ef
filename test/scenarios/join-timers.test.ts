import { afterAll, beforeAll, expect, test } from "bun:test";
import { describeLab } from "../lab-only.ts";
import { type Fixture, startFixture } from "./fixture.ts";
import { type TerminalOn, terminalOn } from "./terminal-on.ts";

const UP = "tailmox up --password-file /root/passwords";
const CONF = "cat /etc/corosync/corosync.conf";
const PROXMOX_TIMERS =
  "sed -e '/^ *\\(token\\|knet_\\)/d' -e 's/config_version: .*/config_version: 50/' /etc/pve/corosync.conf > /etc/pve/corosync.conf.new && " +
  "mv /etc/pve/corosync.conf.new /etc/pve/corosync.conf && sleep 2";

/** A cluster with Proxmox's own timers, as one has it that was made by hand. */
describeLab("tailmox up at a terminal, where corosync's timers do not fit the distance", () => {
  let fixture: Fixture;

  beforeAll(async () => {
    fixture = await startFixture("proof-up-retune", {
      sites: [{ name: "a" }, { name: "b" }],
      hosts: ["a", "b"].map((site, index) => ({
        name: `pve${index + 1}`,
        site,
        release: index === 0 ? "pve9" : "pve8",
        tailscale: true,
      })),
    });
    await fixture.sh("pve1", "ssh-keygen -q -t ed25519 -N '' -f /root/.ssh/id_ed25519");
    const admin = (await fixture.sh("pve1", "cat /root/.ssh/id_ed25519.pub")).trim();
    await fixture.sh("pve2", `mkdir -p ~/.ssh; echo '${admin}' >> ~/.ssh/authorized_keys`);
    expect((await fixture.up("pve1", "--create", "--start-without-quorum=off")).exitCode).toBe(0);
    await fixture.sh("pve1", PROXMOX_TIMERS);
  });
  afterAll(() => fixture.close());

  test("a join gives all members timers for the new distance, by the same plan", async () => {
    const terminal = await typed();
    await terminal.until(/corosync's timeouts on all nodes: token[\s\S]*Continue\?/);
    terminal.type("y");
    expect(await terminal.exited).toBe(0);
    const [here, there] = [await fixture.sh("pve1", CONF), await fixture.sh("pve2", CONF)];
    expect(here).toBe(there);
    expect(here).toMatch(/^ *token: 10000$/m);
    const again = await typed();
    expect(await again.exited).toBe(0);
    expect(again.text).not.toContain("tailmox tune would change");
  });

  function typed(): Promise<TerminalOn> {
    return terminalOn(fixture.plan, fixture.host("pve1"), fixture.host("pve2"), UP);
  }
});
