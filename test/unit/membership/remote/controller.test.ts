import { describe, expect, test } from "bun:test";
import { mkdtemp, readFile, rm, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { makeScreen, NOWHERE } from "../../../../src/cli/screen.ts";
import { formatFlags } from "../../../../src/cli/up-flags.ts";
import { run } from "../../../../src/host/run.ts";
import { planFor } from "../../../../src/membership/remote/hosts.ts";
import { listen } from "../../../../src/membership/remote/remote-up.ts";
import { destinationOf, makeConnections, parseTargets } from "../../../../src/membership/remote/ssh.ts";

describe("HOST arguments", () => {
  test("are named without the user", () => {
    const words = [
      "root@home.lan",
      "parents",
      "ssh://admin@rented.example.com:2222",
      "root@192.0.2.7",
      "ssh://[2001:db8::1]:22",
    ];
    const names = ["home.lan", "parents", "rented.example.com:2222", "192.0.2.7", "[2001:db8::1]:22"];
    expect(parseTargets(words).map(({ name }) => name)).toEqual(names);
  });

  // `ssh -G` prints where it would connect, and makes no connection.
  test.each([
    ["ssh://root@home.lan:2222", "root home.lan 2222"],
    ["ssh://root@home.lan:2222/", "root home.lan 2222"],
    ["ssh://admin@home.lan", "admin home.lan 22"],
    ["ssh://root@[2001:db8::1]:2222", "root 2001:db8::1 2222"],
    ["root@home.lan:2222", "root home.lan 2222"],
    ["root@home.lan:2222/", "root home.lan 2222"],
    ["root@[2001:db8::1]", "root 2001:db8::1 22"],
    ["root@2001:db8::1", "root 2001:db8::1 22"],
    ["root@home.lan", "root home.lan 22"],
  ])("OpenSSH reads %s as the user, host and port that were typed", async (typed, meant) => {
    const { stdout } = await run([
      "ssh",
      "-F",
      "none",
      "-G",
      ...parseTargets([typed]).flatMap(destinationOf),
    ]);
    const settings = ["user", "hostname", "port"].map(
      (key) => new RegExp(`^${key} (.+)$`, "m").exec(stdout)?.[1],
    );
    expect(settings.join(" ")).toBe(meant);
  });

  test.each(["home.lan:0", "ssh://root@home.lan:65536", "ssh://ssh://root@home.lan"])(
    "an address that ssh would misread is refused: %s",
    (word) => {
      expect(() => parseTargets([word])).toThrow(expect.objectContaining({ code: "E_USAGE" }));
    },
  );

  test("advice for a host with a port names an ssh command that works", async () => {
    const folder = await mkdtemp("/tmp/tailmox-controller-");
    const ssh = '#!/bin/sh\ncase "$*" in *" cat "*) echo "Input/output error" >&2; exit 1 ;; esac\necho 0\n';
    await writeFile(join(folder, "ssh"), ssh, { mode: 0o755 });
    const before = process.env.PATH;
    process.env.PATH = `${folder}:${before}`;
    try {
      const [shell] = await Promise.all(parseTargets(["root@192.0.2.7:2222"]).map(makeConnections().open));
      await expect(shell?.text("/etc/hosts")).rejects.toMatchObject({
        fix: "ssh ssh://root@192.0.2.7:2222 cat /etc/hosts",
      });
    } finally {
      process.env.PATH = before;
      await rm(folder, { recursive: true });
    }
  });

  test.each(["-oProxyCommand=sh", "root@-x", "a b", "", "root@home.lan,admin@home.lan"])(
    "are refused if ssh would read them as an option, or if one is listed twice: %s",
    (words) => {
      expect(() => parseTargets(words.split(","))).toThrow(expect.objectContaining({ code: "E_USAGE" }));
    },
  );
});

test("progress messages and URLs are parsed from output that arrives in pieces", () => {
  const heard: string[] = [];
  const hear = listen({
    onProgress: (words) => heard.push(words),
    visit: (words, url) => heard.push(`${words} -> ${url}`),
  });
  const text = [
    "tailmox 0.2.0",
    "  Tailscale   ..   checking Tailscale",
    "      ran: tailscale status --json (exit 0, 12 ms)",
    "  Tailscale   --   not installed",
    "  1 of 2  ..   log in (as long as you need)",
    "      ran: tailscale up (exit 0, 12 ms)",
    "      An administrator of the tailnet has to approve this host (within 10",
    "      min):",
    "",
    "      https://login.example.com/a/1",
    "",
    "  2 of 2  ..   join: waiting for quorum (usually 10-20 s)",
    "",
  ].join("\n");
  for (let at = 0; at < text.length; at += 7) hear(text.slice(at, at + 7));
  expect(heard).toEqual([
    "checking Tailscale",
    "log in (as long as you need)",
    "An administrator of the tailnet has to approve this host (within 10 min) -> https://login.example.com/a/1",
    "join: waiting for quorum",
  ]);
});

test("what the screen of another host prints is understood", () => {
  const heard: string[] = [];
  const write = listen({
    onProgress: (message) => heard.push(message),
    visit: (message, url) => heard.push(`${message} -> ${url}`),
  });
  const screen = makeScreen(NOWHERE, { write });
  const step = screen.step("1 of 2", "log in", "usually 5 s");
  step.update("waiting");
  screen.visit("Approve this host", "https://login.example.com/a/1");
  step.ok("done");
  expect(heard).toEqual(["log in", "log in: waiting", "Approve this host -> https://login.example.com/a/1"]);
});

test("an overlong URL is ignored and does not crash the parser", () => {
  const heard: string[] = [];
  const hear = listen({ onProgress: () => undefined, visit: (_, url) => heard.push(url) });
  hear(`      https://login.example.com/${"a".repeat(5_000)}\n      https://login.example.com/a/1\n`);
  expect(heard).toEqual(["https://login.example.com/a/1"]);
});

test("the user's SSH agent is never forwarded, whatever the SSH configuration says", async () => {
  const folder = await mkdtemp("/tmp/tailmox-controller-");
  const config = join(folder, "config");
  await writeFile(config, "Host *\n  ForwardAgent yes\n  RemoteForward 2222 localhost:22\n");
  // Says which settings would be in force, and answers as root.
  const real = Bun.which("ssh");
  const ssh = `#!/bin/sh\n${real} -F ${config} -G "$@" >>${folder}/settings\necho 0\n`;
  await writeFile(join(folder, "ssh"), ssh, { mode: 0o755 });
  const before = process.env.PATH;
  process.env.PATH = `${folder}:${before}`;
  try {
    await makeConnections().open({ ssh: "root@192.0.2.7", name: "192.0.2.7" });
  } finally {
    process.env.PATH = before;
  }
  const logins = (await readFile(join(folder, "settings"), "utf8"))
    .split(/^host /m)
    .filter((one) => one.includes("batchmode yes"));
  expect(logins.length).toBeGreaterThan(0);
  for (const one of logins) {
    expect(one).toContain("forwardagent no");
    expect(one).toContain("clearallforwardings yes");
  }
  await rm(folder, { recursive: true });
});

test("the plans of several hosts are merged, and a step that not all share names its hosts", () => {
  const install = { title: "install Tailscale", why: "it is missing" };
  const logIn = { title: "log in" };
  const planned = (name: string, steps: { title: string }[], losses: string[] = []) => ({
    name,
    end: { plans: [{ title: `Plan for ${name}`, steps, losses }], warnings: [] },
  });
  expect(planFor([planned("home", [logIn]), planned("parents", [install, logIn], ["all"])])).toEqual({
    title: "Plan for home, parents",
    steps: [{ title: "parents: install Tailscale", why: "it is missing" }, { title: "log in" }],
    losses: ["parents: all"],
    question: "Continue with home, parents?",
  });
});

test("flags are passed on to each host, except for those that the controller sets itself", () => {
  const flags = {
    ...{ loginTimeout: 600_000, tag: "tag:a", acceptRisk: ["cgnat" as const, "storage-name" as const] },
    ...{ without: [], web: undefined, staging: true, yes: true, json: true, authKeyFile: "key" },
  };
  expect(formatFlags(flags)).toEqual([
    "--login-timeout=600000ms",
    "--tag=tag:a",
    "--accept-risk=cgnat",
    "--accept-risk=storage-name",
  ]);
});

test("concurrent hosts each have a progress line, which stays when they finish", () => {
  let text = "";
  const screen = makeScreen({ isTTY: true, columns: 80, write: (more) => (text += more) });
  const [home, parents] = screen.together(["home", "parents.example.org"], "logging in");
  home?.update("copying tailmox");
  parents?.ok("in the tailnet");
  screen.note("something else");
  screen.fail();
  // What a terminal shows in the end: each frame is taken away before the next.
  const lines: string[] = [""];
  // biome-ignore lint/suspicious/noControlCharactersInRegex: escape sequences begin with one.
  for (const [piece] of text.matchAll(/\x1b\[\d*[A-Z]|\r|\n|[^\x1b\r\n]+/g)) {
    const up = /\[(\d+)A$/.exec(piece)?.[1];
    if (up !== undefined) lines.splice(-Number(up), Number(up));
    else if (piece === "\n") lines.push("");
    else if (piece.startsWith("\x1b") || piece === "\r") lines[lines.length - 1] = "";
    else lines[lines.length - 1] += piece;
  }
  // On a busy machine, a line also says how long it took.
  expect(lines.map((line) => line.replace(/ +[\d.]+ s$/, ""))).toEqual([
    "  parents.example.org  ok   in the tailnet",
    "      something else",
    "  home                 !!   copying tailmox",
    "",
  ]);
});
