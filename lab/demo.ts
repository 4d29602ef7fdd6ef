import { existsSync } from "node:fs";
import { UserError } from "../src/errors.ts";
import { takeDown } from "./down.ts";
import { clusterHosts } from "./flows/cluster-hosts.ts";
import { cutAndReturn } from "./flows/cut-and-return.ts";
import { latencyMatrix } from "./flows/latency-matrix.ts";
import { addGuests, failHost } from "./flows/outage.ts";
import { tailmoxOn } from "./flows/tailmox-on.ts";
import { writeAndRead } from "./flows/write-and-read.ts";
import { planLab } from "./plan.ts";
import { progressOn } from "./progress.ts";
import { loadScenario } from "./scenarios/load.ts";
import { labExists } from "./store.ts";
import { labUp } from "./up.ts";
import { kernelDir } from "./zfs/kernel.ts";

/**
 * `npm run demo -- [--keep] [--cut] [--scenario NAME]`: three hosts at three places, bare of Tailscale, become one
 * quorate cluster. With --cut, one is cut off and returns. Then the last one fails, and `status` says what to do.
 */
const keep = process.argv.includes("--keep");
const scenarioName = process.argv[process.argv.indexOf("--scenario") + 1] ?? "demo";
const loaded = await loadScenario(process.argv.includes("--scenario") ? scenarioName : "demo");
// Building the ZFS kernel takes longer than the demo, so the demo uses it only if it is there.
const addsZfs = !process.argv.includes("--scenario") && existsSync(kernelDir());
const ends = [loaded.hosts[0], loaded.hosts.at(-1)];
const scenario = {
  ...loaded,
  hosts: loaded.hosts.map((host) => (addsZfs && ends.includes(host) ? { ...host, zfs: true } : host)),
};
const name = "demo";
const began = performance.now();
const progress = progressOn((text) => process.stdout.write(text), process.stdout.isTTY === true);

try {
  say(`tailmox demo: ${scenario.summary}`);
  say("This usually takes 3 to 4 minutes. The first run builds the lab, and takes about 5 more.");
  if (labExists(name)) {
    say("Removing the lab of an earlier demo first.");
    await takeDown(planLab(name, scenario));
  }

  chapter("Starting the lab (real corosync and tailscaled, mocks of Proxmox's programs)");
  const plan = await labUp(name, scenario, { progress });

  await clusterHosts(plan, { chapter, line: console.log });
  say(`The cluster is ready after ${secondsSoFar()} s.`);

  const [first, ...others] = plan.hosts;
  const last = others.at(-1);
  if (first && last) {
    chapter(`Guests on ${last.name}`);
    if (!last.zfs)
      console.log("Replication needs the lab's ZFS kernel (docs/dev/lab.md), so VM 100 has no disk here.");
    await addGuests(plan, last, first, progress);
  }

  chapter(`${first?.name}: tailmox status`);
  await tailmoxOn(plan, first, ["status"], console.log);

  chapter("Round-trip times in ms (configured / measured through the tailnet)");
  console.log(await latencyMatrix(plan));

  chapter("Writing a file to /etc/pve on one node, and reading it on another");
  await writeAndRead(plan, console.log);

  if (process.argv.includes("--cut")) {
    chapter("Disconnecting one node, and reconnecting it");
    await cutAndReturn(plan, progress);
  } else {
    say("To see a node lose quorum and rejoin (30 s more): npm run demo -- --cut");
  }

  if (last) {
    chapter("An outage");
    await failHost(plan, last, progress);
    chapter(`${first?.name}: tailmox status`);
    await tailmoxOn(plan, first, ["status"], console.log);
  }

  say(`Done after ${secondsSoFar()} s.`);
  if (keep) {
    say("The lab is still running. Commands to try:");
    const onFirst = (command: string) => `tailmox ${first?.name} -- ${command}`;
    const lines = [
      onFirst(`failover ${last?.name} --accept-risk alive --yes`),
      onFirst("status"),
      `boot ${last?.name}`,
      `shell ${first?.name}`,
      "down",
    ];
    for (const line of lines) console.log(`  npm run lab -- --name demo ${line}`);
    say(
      `The web interface of pve1: ip netns exec ${plan.hosts[0]?.namespace} curl -k https://127.0.0.1:8006/`,
    );
  } else {
    await progress.step("removing the lab", "usually 3 s", () => takeDown(plan));
    say("The lab has been removed. To keep it next time: npm run demo -- --keep");
  }
} catch (error) {
  if (!(error instanceof UserError)) throw error;
  console.error(`\n${error.message}  (${error.code})\n  Likely: ${error.likely}\n  Fix:   ${error.fix}`);
  if (labExists(name))
    console.error(
      "  The lab was kept. Inspect it with npm run lab -- --name demo status, and remove it with down.",
    );
  process.exitCode = error.exitCode;
}

function secondsSoFar(): string {
  return ((performance.now() - began) / 1000).toFixed(0);
}

function chapter(title: string): void {
  console.log(`\n== ${title}`);
}

function say(line: string): void {
  console.log(`\n${line}`);
}
