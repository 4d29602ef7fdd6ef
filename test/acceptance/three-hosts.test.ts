import { expect } from "bun:test";
import { takeDown } from "../../lab/down.ts";
import { cutAndReturn, waitForVotes } from "../../lab/flows/cut-and-return.ts";
import { giveSecrets } from "../../lab/flows/give-secrets.ts";
import { writeAndRead } from "../../lab/flows/write-and-read.ts";
import { crashHost } from "../../lab/machines/power.ts";
import { planLab } from "../../lab/plan.ts";
import { progressOnStderr } from "../../lab/progress.ts";
import demo from "../../lab/scenarios/demo.ts";
import { parseScenario } from "../../lab/scenarios/load.ts";
import { labUp } from "../../lab/up.ts";
import { recall, remember, tell } from "../real/story.ts";
import { lateSchedule, newJob, SMALL_DISK, succeeds } from "../scenarios/failovers.ts";
import { type Fixture, fixtureOf } from "../scenarios/fixture.ts";
import { until } from "../scenarios/lan-site.ts";
import { DATA, untilQueue } from "../scenarios/replicas.ts";
import { checksumOf, fillVolume } from "../scenarios/volumes.ts";

const [FIRST, JOINED] = ["vm-100-disk-0", "vm-101-disk-0"];

/** No host has Tailscale yet, and pve1 and pve3 both have a VM 100. */
async function prepare(name: string): Promise<Fixture> {
  const hosts = demo.hosts.map((host) => ({ ...host, zfs: true }));
  const scenario = parseScenario({ ...demo, name, hosts }, name);
  await takeDown(planLab(name, scenario));
  const lab = fixtureOf(await labUp(name, scenario));
  const storage = `pvesm add zfspool local-zfs --pool ${DATA} --content images,rootdir --sparse 1`;
  await Promise.all(hosts.map(({ name }) => until(lab, name, storage)));
  await Promise.all(["pve1", "pve3"].map((host) => lab.sh(host, `qm create 100 --scsi0 ${SMALL_DISK}`)));
  return lab;
}

async function formCluster(lab: Fixture): Promise<void> {
  const older = await fillVolume(lab, "pve3", FIRST);
  await lab.sh("pve3", "qm snapshot 100 older");
  const [newer, atHome] = [await fillVolume(lab, "pve3", FIRST), await fillVolume(lab, "pve1", FIRST)];
  const up = ["up", ...(await giveSecrets(lab.plan))].join(" ");

  expect(await succeeds(lab, "pve1", `${up} --create`)).toContain(
    "https://pve1.lab.ts.net, certificate valid",
  );
  await succeeds(lab, "pve2", up);
  await succeeds(lab, "pve3", `${up} --renumber`);

  await waitForVotes(lab.plan, lab.plan.hosts, { quorate: true, votes: 3 });
  expect(await checksumOf(lab, "pve1", FIRST)).toBe(atHome);
  expect(await checksumOf(lab, "pve3", JOINED)).toBe(newer);
  await lab.sh("pve3", "qm rollback 101 older");
  expect(await checksumOf(lab, "pve3", JOINED)).toBe(older);
}

async function repeat(lab: Fixture): Promise<void> {
  expect((await succeeds(lab, "pve3", "up")).toLowerCase()).toContain("nothing to do");
}

async function cutOff({ plan }: Fixture): Promise<void> {
  await writeAndRead(plan, console.log);
  await cutAndReturn(plan, progressOnStderr());
}

async function removeFailed(lab: Fixture): Promise<void> {
  await lab.sh("pve3", newJob("101-0", "pve1"));
  await succeeds(lab, "pve3", `replicate 101 pve2 --rate 100mbit --schedule ${lateSchedule()}`);
  await untilQueue(lab, (copies) => copies.length === 0, "pve3");
  await remember(lab, "newest", await fillVolume(lab, "pve3", JOINED));
  await lab.sh("pve3", "pvesr run --id 101-1");
  await crashHost(lab.plan, lab.host("pve3"));
  await waitForVotes(lab.plan, ["pve1", "pve2"].map(lab.host), { quorate: true, votes: 2 });

  await succeeds(lab, "pve1", "remove pve3");

  expect(await lab.sh("pve2", "ls /etc/pve/qemu-server/")).toBe("101.conf\n");
  await lab.sh("pve2", "pvesr run --id 101-0");
  for (const host of ["pve2", "pve1"])
    expect(await checksumOf(lab, host, JOINED)).toBe(await recall(lab, "newest"));
}

tell("three hosts at three sites", {
  lab: "three-hosts",
  prepare,
  reopen: (lab) => lab,
  steps: [
    [
      "`up` installs Tailscale and joins them, and a renumbered VM keeps its data and its snapshot",
      formCluster,
    ],
    ["a second `up` has nothing to do", repeat],
    ["a host that is cut off loses quorum, the others keep it, and it returns", cutOff],
    ["`remove` gives a failed host's VM to the node with its newest replica", removeFailed],
  ],
});
