import { afterAll, beforeAll, expect, test } from "bun:test";
import { crashHost } from "../../lab/machines/power.ts";
import { poll } from "../../src/host/run.ts";
import { describeLab } from "../lab-only.ts";
import { type Fixture, startFixture } from "./fixture.ts";

const HOSTS = ["pve1", "pve2", "pve3"];
const SECRET = "0b1c2d3e-heartbeat";

/** pve3 also plays the service that is called. Each test goes on where the one before ended. */
describeLab("the heartbeat of the monitor", () => {
  let lab: Fixture;
  let service: string;
  const on = (host: string, heartbeat: string) =>
    lab.tailmox(host, "monitor", "on", "--yes", "--heartbeat", heartbeat);

  beforeAll(async () => {
    lab = await startFixture("proof-heartbeat");
    for (const host of HOSTS) expect((await lab.up(host)).exitCode).toBe(0);
    await lab.sh("pve3", SERVICE);
    service = `http://${lab.host("pve3").wan?.address}:9000`;
  });
  afterAll(() => lab.close());

  test("is refused where the service does not know the address", async () => {
    const { exitCode, text } = await on("pve1", `${service}/wrong`);
    expect(text).toMatch(/the service does not recognize this URL.*Nothing was changed/);
    expect(exitCode).toBe(5);
    expect(await lab.holds("pve1", "systemctl cat tailmox-monitor")).toBe(false);
  });

  test("comes from one member, and its address is in no log", async () => {
    await lab.sh("pve1", `echo ${service}/${SECRET} | tailmox monitor on --yes --heartbeat -`);
    // The monitors start together, and each calls until it has heard of an earlier one.
    await Bun.sleep(30_000);
    expect(await callersWithin(80_000)).toEqual(["pve1"]);
    expect((await lab.tailmox("pve3", "monitor")).text).toContain("pve1  on; sends the heartbeat");
    const kept = "/var/log/tailmox.log /run/tailmox /etc/systemd/system /etc/pve/tailmox-settings.json";
    expect(await lab.sh("pve1", `journalctl | grep -rls ${SECRET} - ${kept} || true`)).toBe("");
  });

  test("comes from the next one when the first has no monitor", async () => {
    expect((await lab.tailmox("pve1", "config", "set", "monitor.pve1", "off", "--yes")).exitCode).toBe(0);
    await untilCalledBy("pve2");
  });

  test("stops when a house is dark, and goes on when that is said to be on purpose", async () => {
    await crashHost(lab.plan, lab.host("pve1"));
    await Bun.sleep(30_000);
    expect(await callersWithin(80_000)).toEqual([]);
    expect((await lab.tailmox("pve2", "away", "pve1", "--yes")).exitCode).toBe(0);
    await untilCalledBy("pve2");
  });

  async function callers(): Promise<string[]> {
    const addresses = (await lab.sh("pve3", "cat /root/calls")).split("\n");
    return HOSTS.filter((host) => addresses.includes(lab.host(host).wan?.address ?? host));
  }

  async function callersWithin(ms: number): Promise<string[]> {
    await lab.sh("pve3", ": > /root/calls");
    await Bun.sleep(ms);
    return callers();
  }

  async function untilCalledBy(host: string): Promise<void> {
    await callersWithin(0);
    // While no node is calling, a later one may be the first to notice, and calls until it hears of this one.
    expect(await poll(200_000, 1_000, async () => (await callers()).find((one) => one === host))).toBe(host);
  }
});

/** Answers as healthchecks.io does, and keeps the address of each caller as a line. */
const SERVICE = `cat > /root/service.pl <<'END'
  use IO::Socket::INET;
  my $server = IO::Socket::INET->new(LocalPort => 9000, Listen => 5, ReuseAddr => 1) or die;
  while (my $client = $server->accept) {
    my $is_known = <$client> =~ m{^GET /${SECRET} };
    while (<$client>) { last if /^\\r?$/ }
    open my $calls, ">>", "/root/calls" or die;
    print $calls $client->peerhost, "\\n" if $is_known;
    close $calls;
    print $client "HTTP/1.0 200 OK\\r\\n\\r\\n", $is_known ? "OK" : "OK (not found)";
    close $client;
  }
END
systemd-run --quiet --unit=service perl /root/service.pl`;
