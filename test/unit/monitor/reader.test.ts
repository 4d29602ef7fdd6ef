import { expect, test } from "bun:test";
import { mkdir, mkdtemp, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { poll, run, waitFor } from "../../../src/host/run.ts";
import { FACTS_DIR, readAnswers, readerProgram, watchReader } from "../../../src/monitor/reader.ts";

/** Programs that the machine of a developer need not have: ping, a checksum that changes with the news, and a journal in which corosync writes when asked. */
const PROGRAMS = {
  ping: 'echo "6 packets transmitted, 6 received, 0% packet loss"',
  sha256sum: `case "$*" in *.members*) printf '%064d  /etc/pve/.members\\n' "$([ -e "$NEWS" ] && echo 1 || echo 0)" ;; esac`,
  journalctl: `case "$*" in *--follow*) while [ ! -e "$NEWS" ]; do sleep 0.1; done; echo "link: host: 3 link: 0 is down"; exec sleep 100 ;; esac`,
} as const;

test("the reader runs all probes, and runs them again as soon as corosync logs a change", async () => {
  const folder = await mkdtemp(join(tmpdir(), "tailmox-reader-"));
  const conf = join(folder, "corosync.conf");
  const news = join(folder, "news");
  await writeFile(
    conf,
    [1, 2, 3].map((id) => `    ring2_addr: 127.0.1.${id}\n    ring1_addr: 127.0.0.${id}\n`).join(""),
  );
  for (const [name, text] of Object.entries(PROGRAMS))
    await writeFile(join(folder, name), `#!/bin/sh\n${text}\n`, { mode: 0o755 });
  const program = readerProgram({ node: "pve1", address: "127.0.0.1" })
    .replaceAll(FACTS_DIR, folder)
    .replaceAll("/etc/corosync/corosync.conf", conf)
    .replaceAll("/etc/systemd/system/tailmox-network.service", join(folder, "unit"));
  const reader = Bun.spawn(["sh", "-c", program], {
    env: { PATH: `${folder}:${process.env.PATH}`, NEWS: news },
    stdout: "ignore",
    stderr: "ignore",
    // A group of its own, which ends with all that it started.
    detached: true,
  });
  try {
    const first = await poll(30_000, 50, () => readAnswers(folder));
    // This machine is no Proxmox host: files that are missing end cat with 1.
    expect(first?.answers.get("masterConf")).toEqual({ exitCode: 1, stdout: "" });
    for (const address of ["127.0.0.2", "127.0.0.3"])
      expect(first?.answers.get(`echo-${address}`)?.stdout).toContain("6 packets transmitted, 6 received");
    expect(first?.answers.has("echo-127.0.0.1")).toBe(false);
    expect(first?.answers.has("actions")).toBe(true);
    expect(first?.answers.has("networkGuests")).toBe(false);
    await writeFile(join(folder, "unit"), "");
    await Bun.sleep(1_000);
    const untilWritten = watchReader(folder);
    await writeFile(news, "");
    const later = await poll(20_000, 50, async () => {
      const next = await readAnswers(folder);
      return next && next.oldestMs > (first?.oldestMs ?? 0) ? next : undefined;
    });
    expect(later?.answers.get("masterConf")?.exitCode).toBe(1);
    // Without the event, this would outlast the test.
    await untilWritten(3_600_000);
    // The membership has changed, so the facts about guests are read again.
    const isReread = async () => ((await readAnswers(folder))?.seldomMs ?? 0) > (first?.seldomMs ?? Infinity);
    expect(await waitFor(20_000, 50, isReread)).toBe(true);
    expect((await readAnswers(folder))?.answers.has("networkGuests")).toBe(true);
  } finally {
    process.kill(-reader.pid, "SIGKILL");
    await reader.exited;
    await rm(folder, { recursive: true });
  }
}, 300_000);

test("systemd is asked after a change, while a unit is starting, and in every sixth round", async () => {
  const folder = await mkdtemp(join(tmpdir(), "tailmox-reader-"));
  // The mock of gather.pl is followed by the change for the next round.
  const mocks = `perl() {
      echo "$4 1000"
      case "$*" in *allUnits*) printf '%s ' $round >&3; printf '%s units 0\\nActiveState=%s\\n\\n' "$4" $state ;; esac
      case $round in 1) touch started; state=activating ;; 2) touch -d @1 started ;; 3) state=active ;; 13) exit ;; esac
    }
    sleep() { exit 0; }; journalctl() { :; }
    state=active; exec 3>&1; mkdir started; touch -d @1 started\n`;
  const program = readerProgram({ node: "pve1", address: "127.0.0.1" })
    .replaceAll(FACTS_DIR, folder)
    .replaceAll("/run/systemd/units", "started")
    .replaceAll("/etc/corosync/corosync.conf", "/dev/null");
  try {
    const { stdout } = await run(["sh", "-c", mocks + program], { cwd: folder, timeoutMs: 20_000 });
    expect(stdout).toBe("0 2 3 4 10 ");
    await rm(join(folder, "now"));
    await rm(join(folder, "seldom"));
    expect((await readAnswers(folder))?.answers.get("units")?.stdout).toBe("ActiveState=active\n");
  } finally {
    await rm(folder, { recursive: true });
  }
}, 300_000);

test("the guest network's guests are read in the round of a change, after a failure, and in the seldom round", async () => {
  const folder = await mkdtemp(join(tmpdir(), "tailmox-reader-"));
  // A guest is edited before rounds 3 and 7. The read fails in round 7, and /etc/pve hangs in round 11.
  const mocks = `perl() {
      echo "$4 1000"
      if [ "$5" = networkGuests ]; then printf '%s ' $round >&3; printf '%s %s %s\\n\\n' "$4" "$5" $((round == 7)); return; fi
      case $round in 3 | 7) version=$round ;; 11) return ;; 22) exit ;; esac
      case "$*" in *sha256sum*.vmlist*) printf '%064d  /etc/pve/.vmlist\\n' $version ;; esac
    }
    sleep() { exit 0; }; journalctl() { :; }
    version=0; exec 3>&1\n`;
  const program = readerProgram({ node: "pve1", address: "127.0.0.1" })
    .replaceAll(FACTS_DIR, folder)
    .replaceAll(/\/etc\/(?:corosync\/corosync.conf|systemd\/system\/tailmox-network.service)/g, "/dev/null");
  try {
    const { stdout } = await run(["sh", "-c", mocks + program], { cwd: folder, timeoutMs: 20_000 });
    expect(stdout).toBe("0 3 7 8 20 ");
  } finally {
    await rm(folder, { recursive: true });
  }
}, 300_000);

test("the latest round counts regardless of the clock, also if its probe timed out", async () => {
  const folder = await mkdtemp(join(tmpdir(), "tailmox-reader-"));
  try {
    const answer = (mark: string, name: string, text: string) => `${mark} ${name} 0\n${text}\n`;
    const write = (part: string, mark: string, clock: number, ...answers: readonly string[]) =>
      writeFile(join(folder, part), `${mark} ${clock}\n${answers.join("")}`);
    await write(
      ...(["seldom", "20-a", 9_000_000] as const),
      ...["quorum", "conf", "packages"].map((name) => answer("20-a", name, "old")),
    );
    await write("often", "100-b", 5_000, answer("100-b", "quorum", "newer"), "100-b conf late\n");
    await write("now", "101-c", 6_000, answer("101-c", "quorum", "newest"));
    const read = await readAnswers(folder);
    expect(read?.clockMs).toBe(6_000);
    expect([...(read?.answers ?? [])].map(([name, { stdout }]) => [name, stdout])).toEqual([
      ["quorum", "newest"],
      ["packages", "old"],
    ]);
    expect([...(read?.late ?? [])]).toEqual(["conf"]);
    // The conf was asked for when the rest of "often" was: nothing that changes is older.
    expect(read?.oldestMs).toBe(5_000);
  } finally {
    await rm(folder, { recursive: true });
  }
});

test("one call of systemctl answers all probes of units, also if it fails or is late", async () => {
  const folder = await mkdtemp(join(tmpdir(), "tailmox-reader-"));
  const read = async (result: string) => {
    await writeFile(join(folder, "units"), `1-a 1000\n1-a allUnits ${result}\n`);
    return readAnswers(folder);
  };
  const block = (name: string, state = "active") => `Id=${name}.service\nActiveState=${state}\n`;
  const [corosync, protect, compare] = [
    block("corosync"),
    block("tailmox-protect"),
    block("tailmox-compare", "failed"),
  ];
  try {
    const program = readerProgram({ node: "pve1", address: "127.0.0.1" });
    // Which units are enabled is asked only in the seldom round.
    expect(
      program.replace(/seldom\) set --[\s\S]*?esac\n {2}\[ ! -e/, "").match(/systemctl\W+show/g),
    ).toHaveLength(1);
    for (const [state, exitCode] of [
      ["active", 0],
      ["activating", 3],
      ["inactive", 3],
    ] as const) {
      const all = await read(
        `0\n${[corosync, block("tailmox-takeover", state), protect, compare].join("\n")}`,
      );
      expect(Object.fromEntries(all?.answers ?? [])).toEqual({
        units: { exitCode: 0, stdout: corosync },
        networkUnit: { exitCode: 0, stdout: protect },
        protectUnits: { exitCode: 0, stdout: `${protect}\n${compare}` },
        takeoverUnit: { exitCode, stdout: `${state}\n` },
      });
    }
    expect((await read("1\n"))?.answers.get("protectUnits")?.exitCode).toBe(1);
    expect((await read("late"))?.late).toEqual(
      new Set(["units", "networkUnit", "protectUnits", "takeoverUnit"]),
    );
  } finally {
    await rm(folder, { recursive: true });
  }
});

test("a read error is not mistaken for a host that is in no cluster", async () => {
  const folder = await mkdtemp(join(tmpdir(), "tailmox-reader-"));
  try {
    expect(await readAnswers(folder)).toBeUndefined();
    await mkdir(join(folder, "now"));
    await expect(readAnswers(folder)).rejects.toThrow("EISDIR");
  } finally {
    await rm(folder, { recursive: true });
  }
});
