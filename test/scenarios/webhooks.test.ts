import { afterAll, beforeAll, expect, test } from "bun:test";
import { describeLab } from "../lab-only.ts";
import { type Fixture, startFixture } from "./fixture.ts";
import { WEBHOOK_SERVER } from "./webhook-server.ts";

/** The node plays its own webhook. Each test continues where the previous one ended. */
describeLab("the webhooks of tailmox monitor on", () => {
  let lab: Fixture;
  const on = (...more: string[]) => lab.tailmox("pve1", "monitor", "on", "--yes", ...more);
  const onWith = async (urls: string, ...more: string[]) => {
    await lab.sh("pve1", `printf '%s\\n' ${urls} > /root/webhooks`);
    return on("--webhook-file", "/root/webhooks", ...more);
  };
  const deliveries = async () =>
    Number(await lab.sh("pve1", "cat /root/told 2>/dev/null | grep -c Test || true"));
  const WORKS = "http://127.0.0.1:9000/hidden-topic";
  const CLOSED = "http://127.0.0.1:9001/hidden-topic";

  beforeAll(async () => {
    lab = await startFixture("proof-webhooks", {
      sites: [{ name: "a" }],
      hosts: [{ name: "pve1", site: "a", release: "pve9", tailscale: true }],
    });
    expect((await lab.up("pve1", "--create")).exitCode).toBe(0);
    await lab.sh("pve1", WEBHOOK_SERVER);
  });
  afterAll(() => lab.close());

  test("get no test in a dry run", async () => {
    expect((await onWith(WORKS, "--dry-run")).text).toContain("send a test message to 1 webhook");
    expect(await deliveries()).toBe(0);
  });

  test("are tested one by one, and their paths are neither shown nor logged", async () => {
    const { exitCode, text } = await onWith(`${CLOSED} ${WORKS}`);
    expect(text).toMatch(
      /9001: the connection failed.*9000 accepted a test message.*failed for 1 of 2 webhooks/,
    );
    expect(text).not.toContain("hidden-topic");
    expect(exitCode).toBe(0);
    expect(await deliveries()).toBe(1);
    expect(await lab.holds("pve1", "journalctl | grep -qs hidden-topic - /var/log/tailmox.log")).toBe(false);
  });

  test("are in no list, probe or support archive, and only root can read them", async () => {
    const files = "/etc/tailmox/monitor-webhooks /etc/pve/priv/tailmox-secrets.json";
    expect(await lab.sh("pve1", `stat -c %a ${files}`)).toMatch(/^600\n600\s*$/);
    await lab.sh(
      "pve1",
      "mkdir /root/shown && cd /root/shown && tailmox config --json > config && tailmox support && tar xf *.tar*",
    );
    const places = "/root/shown /run/tailmox* /var/lib/tailmox-monitor/ /etc/pve/tailmox*";
    expect(await lab.sh("pve1", `grep -rls hidden-topic ${places} || true`)).toBe("");
  });

  test("are tested again with the file, but not when the monitor is only restarted", async () => {
    expect((await on("--after", "5m")).exitCode).toBe(0);
    expect((await onWith(`${CLOSED} ${WORKS}`, "--dry-run")).text).toContain("already running");
    expect(await deliveries()).toBe(1);
    expect((await onWith(`${CLOSED} ${WORKS}`)).text).toContain("already running");
    expect(await deliveries()).toBe(2);
  });

  test("are removed only by a plan that says so", async () => {
    expect((await onWith(WORKS, "--dry-run")).text).toMatch(/1 webhook is removed.*127\.0\.0\.1:9001/);
    expect((await onWith(`'#${WORKS}'`)).text).toContain("all webhooks are removed");
    expect(await lab.sh("pve1", "cat /etc/tailmox/monitor-webhooks")).toBe("");
  });
});
