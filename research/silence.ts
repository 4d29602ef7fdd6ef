import { loadavg } from "node:os";
import { z } from "zod";
import { readRelay } from "../lab/fabric/relay-control.ts";
import { clusterHosts } from "../lab/flows/cluster-hosts.ts";
import { hostExec } from "../lab/machines/exec.ts";
import { must } from "../lab/machines/must.ts";
import type { HostPlan, LabPlan } from "../lab/plan.ts";
import { parseScenario } from "../lab/scenarios/load.ts";
import { inLab } from "./in-lab.ts";
import type { Study } from "./study.ts";

/** What lies between the hosts: nothing that a cluster with tailmox's timers should notice. */
const LINE = { jitterMs: 5, loss: 0.002 };

const scenario = parseScenario(
  {
    name: "silence",
    summary: "a healthy cluster at three places, with jitter and a little loss",
    tailnet: "headscale",
    sites: [{ name: "home" }, { name: "parents" }, { name: "rented" }],
    hosts: [
      { name: "pve1", site: "home", release: "pve9", tailscale: true },
      { name: "pve2", site: "parents", release: "pve9", tailscale: true },
      { name: "pve3", site: "rented", release: "pve9", tailscale: true },
    ],
    links: [
      { a: "home", b: "parents", rttMs: 20, ...LINE },
      { a: "home", b: "rented", rttMs: 90, ...LINE },
      { a: "parents", b: "rented", rttMs: 110, ...LINE },
    ],
  },
  "silence",
);

/** True of every lab: its corosync is Debian's. */
const TRUE_OF_THE_LAB = "old-corosync";
const PAUSE_MS = 20_000;

/** A few minutes are enough to try it: `npm run research -- silence 5`. */
const study: Study = {
  summary: "doctor and status look at a healthy cluster for an hour, and have nothing to say",
  async measure(say, [minutes = "60"]) {
    return inLab("study-silence", scenario, async (plan) => {
      await clusterHosts(plan, { chapter: say, line: say });
      const before = await changesSeen(plan);
      say(`looking for ${minutes} minutes; Ctrl-C ends it with what was seen until then`);
      const began = performance.now();
      const looks = await look(plan, Number(minutes) * 60_000, say);
      const said = looks.flatMap(({ findings, ...when }) =>
        findings.map((finding) => ({ ...when, ...finding })),
      );
      return {
        minutes: Math.round((performance.now() - began) / 60_000),
        line: LINE,
        looks: looks.length,
        withoutAnswerOfAMember: looks.filter(({ silent }) => silent > 0).length,
        membershipChanges: (await changesSeen(plan)) - before,
        latePackets: (await readRelay(plan)).timing.late,
        said,
        broken: said.map(({ time, command, host, what }) => `${time} ${command} on ${host}: ${what}`),
      };
    });
  },
};

export default study;

/** Both commands in turn, on one host after the other. */
async function look(plan: LabPlan, lastsMs: number, say: (line: string) => void) {
  let end = Date.now() + lastsMs;
  process.once("SIGINT", () => {
    end = 0;
  });
  const looks: Look[] = [];
  for (let round = 0; Date.now() < end; round++) {
    const host = plan.hosts[round % plan.hosts.length];
    if (!host) break;
    for (const command of ["doctor", "status"] as const) {
      const seen = await lookOnce(plan, host, command);
      for (const { what } of seen.findings) say(`${seen.time} ${command} on ${host.name}: ${what}`);
      looks.push(seen);
    }
    await Bun.sleep(PAUSE_MS);
  }
  return looks;
}

type Look = Awaited<ReturnType<typeof lookOnce>>;

async function lookOnce(plan: LabPlan, host: HostPlan, command: "doctor" | "status") {
  const time = new Date().toISOString();
  const began = performance.now();
  const { stdout } = await hostExec(plan, host, ["tailmox", command, "--json"], { timeoutMs: 60_000 });
  const tookMs = Math.round(performance.now() - began);
  const answer = told.parse(JSON.parse(stdout));
  const { findings, members = [] } = "error" in answer ? errorFound(answer.error) : seenIn(answer.result);
  return {
    ...{ time, command, host: host.name, tookMs },
    load: Math.round((loadavg()[0] ?? 0) * 10) / 10,
    silent: members.filter(({ answered }) => answered === false).length,
    findings: findings.filter(({ id }) => id !== TRUE_OF_THE_LAB),
  };
}

const seen = z.object({
  findings: z.array(z.object({ id: z.string(), level: z.string(), what: z.string() })),
  members: z.array(z.object({ answered: z.boolean().optional() })).optional(),
});
type Seen = z.infer<typeof seen>;

const error = z.object({ code: z.string(), what: z.string() });

/** As `doctor` and as `status` print it. */
const told = z.union([
  z.object({ result: z.union([seen, z.object({ cluster: seen })]) }),
  z.object({ error }),
]);

function seenIn(result: Seen | { cluster: Seen }): Seen {
  return "cluster" in result ? result.cluster : result;
}

/** A command that fails on a healthy cluster cries wolf, too. */
function errorFound({ code, what }: z.infer<typeof error>): Seen {
  return { findings: [{ id: code, level: "error", what }] };
}

async function changesSeen(plan: LabPlan): Promise<number> {
  const [host] = plan.hosts;
  if (!host) return 0;
  return Number(
    await must(plan, host, "journalctl -b --no-pager -t corosync | grep -c 'A new membership' || true"),
  );
}
