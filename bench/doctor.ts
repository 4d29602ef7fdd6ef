import { crashHost } from "../lab/machines/power.ts";
import { median } from "../lab/measure.ts";
import { clusterByHand } from "../test/mock/fire/cluster-by-hand.ts";
import { type Fixture, startFixture } from "../test/scenarios/fixture.ts";

const HOSTS = [1, 2, 3, 4, 5, 6, 7];
const RUNS = 5;

/** What the timers of `tailmox up` would be for such a ring. */
const TIMERS = ["token: 10000", "token_retransmits_before_loss_const: 10"];

/** `tailmox doctor` and `status` on seven members at a round trip of 150 ms: all well, and with two that are not. */
export async function benchDoctor(): Promise<void> {
  const fixture = await startFixture("bench-doctor", {
    sites: HOSTS.map((n) => ({ name: `s${n}` })),
    hosts: HOSTS.map((n) => ({ name: `pve${n}`, site: `s${n}`, release: "pve9", tailscale: true })),
    defaultLink: { rttMs: 150 },
  });
  try {
    const { plan, sh } = fixture;
    const addresses = await Promise.all(
      plan.hosts.map(async ({ name }) => (await sh(name, "tailscale ip -4")).trim()),
    );
    await clusterByHand(plan, TIMERS, addresses);
    // Root's keys, host keys and certificates of all: one after the other, since all write the same file.
    for (const { name } of plan.hosts) await sh(name, "pvecm updatecerts --force");
    await time(fixture, "all well");
    await sh("pve6", "pkill -STOP -x pmxcfs");
    await crashHost(plan, fixture.host("pve7"));
    await time(fixture, "/etc/pve hangs on one member, another has no power");
  } finally {
    await fixture.close();
  }
}

async function time(fixture: Fixture, when: string): Promise<void> {
  for (const command of ["doctor", "status"]) {
    const seconds: number[] = [];
    let text = "";
    for (let run = 0; run < RUNS; run++) {
      const since = performance.now();
      text = (await fixture.tailmox("pve1", command, "--json")).text;
      seconds.push((performance.now() - since) / 1000);
    }
    const answered = text.match(/"answered": true/g)?.length;
    console.log(
      `${command}, 7 members at 150 ms, ${when}: median ${median(seconds)?.toFixed(1)} s, slowest of ${RUNS} ` +
        `${Math.max(...seconds).toFixed(1)} s${answered === undefined ? "" : `; ${answered} members answered`}` +
        `${command === "doctor" ? "  (aim: under 10 s)" : "  (aim: 2 s, unless a running member does not answer)"}`,
    );
  }
}
