import { afterAll, describe, expect, test } from "bun:test";
import { existsSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { gatherArgv, readGathered } from "../../../src/host/gather.ts";
import { run, waitFor } from "../../../src/host/run.ts";
import { isStuck, noteKilled } from "../../../src/host/stuck.ts";

const folder = mkdtempSync(`${tmpdir()}/tailmox-stuck-`);
const env = { RUNTIME_DIRECTORY: folder };
Object.assign(process.env, env);
afterAll(() => {
  delete process.env.RUNTIME_DIRECTORY;
  rmSync(folder, { recursive: true });
});

function statOf(pid: number): string[] {
  try {
    return readFileSync(`/proc/${pid}/stat`, "utf8").split(" ");
  } catch {
    // The process can be reaped at any moment, even between the open and the read.
    return [];
  }
}

/** A process in state D until it is released: clone(2) with CLONE_VFORK blocks it until its child exits. */
async function blockedProcess() {
  const clone = process.arch === "arm64" ? 220 : 56;
  const child = Bun.spawn(["perl", "-e", `syscall(${clone}, 0x4011, 0, 0, 0, 0) or <STDIN>`], {
    stdin: "pipe",
  });
  expect(await waitFor(20_000, 20, async () => statOf(child.pid)[2] === "D")).toBe(true);
  return { pid: child.pid, release: () => Promise.all([child.stdin.end(), child.exited]) };
}

describe.if(process.platform === "linux")("while a killed process is still blocked", () => {
  test("its command is not started again, and other commands are", async () => {
    const argv = ["touch", `${folder}/started`] as const;
    const { pid, release } = await blockedProcess();
    noteKilled(argv.join("\0"), pid);
    expect(await run(argv, { timeoutMs: 300 })).toMatchObject({ exitCode: null, timedOut: true });
    expect(existsSync(argv[1])).toBe(false);
    expect((await run(["true"])).exitCode).toBe(0);
    const waiting = run(argv);
    await release();
    expect((await waiting).exitCode).toBe(0);
    expect(isStuck(argv.join("\0"))).toBe(false);
  });

  test("its probe is late without being started, unless another process has merely got its ID", async () => {
    const ask = async () => {
      const { stdout } = await run(gatherArgv({ members: { argv: ["true"], seconds: 20 } }, "mark"), { env });
      return [...(readGathered(stdout, "mark")?.late ?? ["no output"])];
    };
    const { pid, release } = await blockedProcess();
    writeFileSync(`${folder}/stuck-members`, `${pid} 1`);
    expect(await ask()).toEqual([]);
    writeFileSync(`${folder}/stuck-members`, `${pid} ${statOf(pid)[21]}`);
    expect(await ask()).toEqual(["members"]);
    await release();
    expect(await ask()).toEqual([]);
  });
});

test.if(process.platform === "linux")(
  "probes are killed and recorded when their gather is stopped",
  async () => {
    const stop = new AbortController();
    const probe = { argv: ["sh", "-c", `echo $$ > ${folder}/pid; exec sleep 100`], seconds: 100 } as const;
    const running = run(gatherArgv({ slow: probe }, "mark"), { env, signal: stop.signal });
    const readPid = () => (existsSync(`${folder}/pid`) ? Number(readFileSync(`${folder}/pid`, "utf8")) : 0);
    await waitFor(20_000, 100, async () => readPid() > 0);
    stop.abort();
    await running;
    expect(await waitFor(10_000, 20, async () => (statOf(readPid())[2] ?? "Z") === "Z")).toBe(true);
    expect(readFileSync(`${folder}/stuck-slow`, "utf8")).toStartWith(`${readPid()} `);
  },
);

test.if(process.platform === "linux")(
  "a probe is also killed if the signal arrives right after its fork",
  async () => {
    const hook = `*CORE::GLOBAL::fork = sub () {
    my $pid = CORE::fork;
    if ($pid) { print STDERR $pid; kill TERM => $$ }
    $pid
  }; 1`;
    writeFileSync(`${folder}/Interrupt.pm`, hook);
    const { stderr, exitCode } = await run(
      gatherArgv({ early: { argv: ["sleep", "100"], seconds: 100 } }, "mark"),
      {
        env: { ...env, PERL5OPT: `-I${folder} -MInterrupt` },
      },
    );
    expect(exitCode).toBe(143);
    expect(readFileSync(`${folder}/stuck-early`, "utf8")).toStartWith(`${stderr} `);
    expect(await waitFor(10_000, 20, async () => (statOf(Number(stderr))[2] ?? "Z") === "Z")).toBe(true);
  },
);
