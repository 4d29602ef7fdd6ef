/** Whose an archive is, and where it goes. The containers are plain directories, so the hosts need no pools. */

import { expect } from "bun:test";
import { cutRole, heal } from "../../lab/fabric/relay-control.ts";
import { waitForVotes } from "../../lab/flows/cut-and-return.ts";
import { parseState } from "../../src/host/state-file.ts";
import {
  ARCHIVES_PATH,
  BACKUP_COPIES_STATE,
  COPIES_STORAGE,
  COPIES_UNIT,
} from "../../src/state/records/backup-copies.ts";
import { JOBS_CFG, optionsToRunNow, scheduleOf } from "../../src/storage/archives/jobs.ts";
import { succeeds } from "../scenarios/failovers.ts";
import { findingsOn } from "../scenarios/findings.ts";
import { type Fixture, startFixture } from "../scenarios/fixture.ts";
import { makePveWin } from "../scenarios/holds.ts";
import { cutPower, until, untilWritable } from "../scenarios/lan-site.ts";
import { START_COPIES } from "./backup-nights.ts";
import { HELPERS } from "./on-default-hosts.ts";
import { tell } from "./story.ts";
import { CONTAINER_TEMPLATE } from "./writing-guests.ts";

const NODES = ["pve1", "pve2", "pve3"];
const REMAINING = ["pve1", "pve3"];
/** The owner has a weekly job for the one, and a daily job for the other. */
const [FILES, WIKI] = [100, 101];
const DAILY = "--storage local --compress gzip --exclude-path /excluded";
const RUN_TIMER = "systemctl start tailmox-config.service";

const sh = (lab: Fixture, host: string, script: string) =>
  lab.sh(host, `set -eo pipefail; ${HELPERS}\n${script}`, 600_000);

function create(id: number, name: string): string {
  return `pct create ${id} /tmp/template.tar.gz --hostname ${name} --ostype unmanaged --arch amd64 --memory 64 \\
    --onboot 1 --unprivileged 1 --rootfs local:0; start ${id}`;
}

async function prepare(name: string): Promise<Fixture> {
  const lab = await startFixture(name, {
    hosts: NODES.map((node, index) => ({
      name: node,
      site: "abc"[index] ?? "",
      release: "pve9",
      tailscale: true,
    })),
  });
  for (const node of NODES) expect((await lab.up(node)).exitCode).toBe(0);
  // The weekly job would begin together with tailmox's, and does not wait for another one.
  await sh(
    lab,
    "pve1",
    `pvesm set local --content backup,rootdir,images
    ${CONTAINER_TEMPLATE}
    ${create(FILES, "files")}
    ${create(WIKI, "wiki")}
    day=$(date -d '3 days' +%a)
    pvesh create /cluster/backup --id weekly --vmid ${FILES} --storage local --schedule "\${day,} 01:30" --lockwait 0
    pvesh create /cluster/backup --id daily --vmid ${WIKI} --schedule $(date -d '12 hours' +%H:07) ${DAILY}`,
  );
  return lab;
}

async function archivesOn(lab: Fixture, host: string, guest = FILES): Promise<string[]> {
  return (await sh(lab, host, `pvesm list ${COPIES_STORAGE} --vmid ${guest}`)).match(/vzdump-\S+/g) ?? [];
}

/** Puts a word into the container, and runs tailmox's job as "Run now" does. Returns the archive's name. */
async function backUp(lab: Fixture, host: string, word: string): Promise<string> {
  const options = optionsToRunNow(await sh(lab, host, `cat ${JOBS_CFG}`)) ?? [];
  expect(options).not.toBeEmpty();
  const log = await sh(
    lab,
    host,
    `inside ${FILES} 'echo ${word} >/word'; vzdump ${FILES} '${options.join("' '")}' 2>&1`,
  );
  return /creating vzdump archive '.*\/(.+)'/.exec(log)?.[1] ?? "none";
}

/** The first run of the timer may only record what has changed. */
async function runCopies(lab: Fixture, host: string): Promise<void> {
  const script = `since=$(date +%s)
    for _ in 1 2; do ${START_COPIES}; while systemctl -q is-active ${COPIES_UNIT}; do sleep 1; done; done
    journalctl -o cat -u ${COPIES_UNIT} --since @$since`;
  console.log(await sh(lab, host, script));
}

function wordIn(lab: Fixture, host: string, archive: string): Promise<string> {
  return sh(lab, host, `tar -xzOf ${ARCHIVES_PATH}/${archive} ./word`);
}

async function copyPastFailedNode(lab: Fixture): Promise<void> {
  const targets = async () =>
    parseState(
      BACKUP_COPIES_STATE,
      await sh(lab, "pve1", `cat ${BACKUP_COPIES_STATE.path}`),
    )?.backupCopies.map(({ to }) => to);
  await succeeds(lab, "pve1", "config set backup-copies on");
  expect(await targets()).toEqual(["pve2", "pve2"]);
  await cutPower(lab, ["pve2"]);
  await untilWritable(lab, REMAINING, 2);

  const archive = await backUp(lab, "pve1", "former");
  await sh(lab, "pve1", `inside ${WIKI} 'echo wiki | tee /word /excluded'; vzdump ${WIKI} ${DAILY}`);
  await runCopies(lab, "pve1");

  expect(await targets()).toEqual(["pve3", "pve3"]);
  expect(await wordIn(lab, "pve3", archive)).toBe("former\n");
  await succeeds(lab, "pve1", "remove pve2 --accept-risk alive");
  await succeeds(lab, "pve1", "config set primary-site pve1");
  await untilWritable(lab, REMAINING, 3);
}

/** The first copy has measured how long the backup takes. */
async function giveWayToWeeklyJob(lab: Fixture): Promise<void> {
  const jobs = await sh(lab, "pve1", `${RUN_TIMER}; cat ${JOBS_CFG}`);
  const read = async (id: string) =>
    JSON.parse(await sh(lab, "pve1", `pvesh get /cluster/backup/${id} --output-format json`));

  expect(scheduleOf(jobs, false)).toBe("01:45");
  expect(String((await read("tailmox-backups")).vmid)).toBe(String(FILES));
  expect((await read("weekly")).schedule).toMatch(/^[a-z]{3} 01:30$/);
}

async function nameExclusion(lab: Fixture): Promise<void> {
  const [archive] = await archivesOn(lab, "pve3", WIKI);
  const files = (await sh(lab, "pve3", `tar -tzf ${ARCHIVES_PATH}/${archive}`)).split("\n");
  expect(files).toContain("./word");
  expect(files).not.toContain("./excluded");
  expect(await findingsOn(lab, "pve1")).toContain("backup-incomplete pve1");
  expect((await lab.tailmox("pve1", "doctor")).text).toContain("/excluded");

  await sh(lab, "pve1", `pvesh set /cluster/backup/daily --delete exclude-path; ${RUN_TIMER}`);

  expect(await findingsOn(lab, "pve1")).not.toContain("backup-incomplete pve1");
}

/** The successor gets more backups than a node keeps of one guest. */
async function reuseVmid(lab: Fixture): Promise<void> {
  const [former = "none"] = await archivesOn(lab, "pve3");
  await sh(
    lab,
    "pve1",
    `pct stop ${FILES}; pct destroy ${FILES}; ${create(FILES, "successor")}; ${RUN_TIMER}`,
  );

  const nights: string[] = [];
  for (const word of ["one", "two", "three", "four"]) {
    nights.push(await backUp(lab, "pve1", word));
    await runCopies(lab, "pve1");
  }

  for (const node of REMAINING) {
    expect(await wordIn(lab, node, former)).toBe("former\n");
    expect(await wordIn(lab, node, nights.at(-1) ?? "")).toBe("four\n");
    expect(await archivesOn(lab, node)).not.toContain(nights[1]);
  }
  const points = await sh(lab, "pve1", `tailmox restore ${FILES} --list`);
  expect(points).toMatch(/Of a deleted guest that had the VMID \d+:\s+backup-/);
}

/** Home is the primary site, so it keeps its quorum. Its /etc/pve wins, and its timer runs all the time as the sites meet. */
async function discardInstance(lab: Fixture): Promise<void> {
  await cutRole(lab.plan, "pve1");
  await waitForVotes(lab.plan, [lab.host("pve3")], { quorate: false, votes: 1 });
  await succeeds(lab, "pve3", `failover pve1 ${FILES} --accept-risk node-is-off alive second-start`);
  expect(await sh(lab, "pve3", `inside ${FILES} 'cat /word'`)).toBe("four\n");
  await untilWritable(lab, ["pve1"], 2);
  const discarded = await backUp(lab, "pve1", "discarded");
  await makePveWin(lab, "pve1");
  await sh(lab, "pve1", `systemd-run --unit often sh -c 'while sleep 5; do ${START_COPIES}; done'`);

  await heal(lab.plan);
  await untilWritable(lab, REMAINING, 3);
  await until(lab, "pve3", `tailmox failover --json | jq -e '.result.failovers | any(.state == "finished")'`);
  await sh(lab, "pve1", "systemctl stop often");
  await runCopies(lab, "pve1");

  expect(await archivesOn(lab, "pve1")).toContain(discarded);
  expect(await archivesOn(lab, "pve3")).not.toContain(discarded);
  expect(await sh(lab, "pve1", "lxc-ls --running")).not.toContain(String(FILES));
  expect(await sh(lab, "pve3", `inside ${FILES} 'cat /word'`)).toBe("four\n");
}

async function failOverAgain(lab: Fixture): Promise<void> {
  await sh(lab, "pve3", RUN_TIMER);
  await backUp(lab, "pve3", "chosen");
  await runCopies(lab, "pve3");
  await cutPower(lab, ["pve3"]);
  await untilWritable(lab, ["pve1"], 2);

  await succeeds(lab, "pve1", "failover pve3 --accept-risk node-is-off alive");

  expect(await sh(lab, "pve1", `inside ${FILES} 'cat /word'`)).toBe("chosen\n");
}

tell("nightly backups with three sites, the owner's jobs, a reused VMID and a discarded instance", {
  lab: "backup-history",
  prepare,
  reopen: (lab) => lab,
  steps: [
    ["the first copies go to the third site while the second is off", copyPastFailedNode],
    ["a guest with a weekly job gets a nightly one, which begins after the owner's", giveWayToWeeklyJob],
    ["`doctor` names what the owner's job excludes from the archives that are copied", nameExclusion],
    ["the last archive of a deleted guest outlasts the backups of the next one with its VMID", reuseVmid],
    ["what an instance backs up after a failover has discarded it stays on its node", discardInstance],
    ["the next failover restores the instance that was chosen", failOverAgain],
  ],
});
