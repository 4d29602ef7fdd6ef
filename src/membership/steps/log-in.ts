import { randomUUID } from "node:crypto";
import { open, unlink } from "node:fs/promises";
import { UserError } from "../../errors.ts";
import { lastLines, timeSpan } from "../../format.ts";
import { advised } from "../../host/advised.ts";
import { clock } from "../../host/clock.ts";
import type { Argv, Host, Reader, Writer } from "../../host/host.ts";
import { stopAsked } from "../../host/interrupt.ts";
import { poll, type RunResult } from "../../host/run.ts";
import type { Step } from "../../host/step.ts";
import { replaceState } from "../../state/records/access.ts";
import { LOGIN_STATE } from "../../state/records/login.ts";
import {
  AFTER_HEADSCALE_LOGOUT,
  adminPage,
  type LoginAnswer,
  readLoginAnswer,
  unmentionedFlags,
  type WaitingFor,
} from "../../tailnet/cli/login.ts";
import { parseStatus, readConnection, readTailnet, type TailnetStatus } from "../../tailnet/cli/tailnet.ts";
import { isRunning } from "./tailscale.ts";

export interface LoginSpec {
  /** Without a key, the user logs in through a link. */
  readonly authKey: string | undefined;
  /** Without a server, Tailscale's own control server is used. */
  readonly loginServer: string | undefined;
  readonly tag: string;
  readonly timeouts: LoginTimeouts;
}

/** Logs in with an auth key or a link, and applies the settings that a cluster needs from the start. */
export function logIn(spec: LoginSpec): Step {
  const way = spec.authKey === undefined ? ", using a login link" : "";
  return {
    name: "log in",
    title: `log in to ${spec.loginServer ?? "Tailscale"} as ${spec.tag}${way}`,
    why: "accept-dns, accept-routes, shields-up and auto-update are disabled, because each can break a cluster",
    usually: spec.authKey === undefined ? "waits for you to log in" : "usually 2-5 s",
    check: isRunning,
    do: async (host, onProgress) => {
      const status = await connect(host, spec, withKeyFile, onProgress);
      await host.change(
        { what: "disable Tailscale auto-update", undo: "tailscale set --auto-update" },
        disableAutoUpdate,
      );
      await recordLogin(host, spec);
      return `logged in as ${status.self.name}, ${status.self.address}`;
    },
  };
}

/** The same for a host that is reached over SSH and is no node. It keeps no record there, and leaves auto-update alone. */
export function logInOtherHost(spec: LoginSpec): Step {
  return {
    ...logIn(spec),
    why: "its DNS settings and routes stay as they are",
    do: async (host, onProgress) => {
      const { self } = await connect(host, spec, withRemoteKeyFile, onProgress);
      return `logged in as ${self.name}, ${self.address}`;
    },
  };
}

function connect(
  host: Host,
  spec: LoginSpec,
  withKey: typeof withRemoteKeyFile,
  onProgress: (message: string) => void,
): Promise<TailnetStatus> {
  return host.change({ what: "log in to the tailnet", undo: "tailscale logout" }, async (writer) => {
    const { authKey } = spec;
    if (authKey === undefined) return loginByLink(host, writer, spec, onProgress);
    return withKey(authKey, (keyFile) => loginByKey(host, writer, spec, keyFile, onProgress), writer);
  });
}

function recordLogin(host: Host, { loginServer, tag }: LoginSpec): Promise<void> {
  // An unusual URL is not recorded, and neither may the record of an earlier login remain.
  const login = LOGIN_STATE.schema.safeParse({ loginServer, tag }).data;
  return replaceState(host, LOGIN_STATE, login, "tailmox undo");
}

/**
 * The user who opens the link must own the tag. With a link, both Tailscale and Headscale accept the request for a tag
 * (docs/dev/facts/tailscale.md#headscale).
 */
async function loginByLink(
  host: Host,
  writer: Writer,
  spec: LoginSpec,
  onProgress: (message: string) => void,
): Promise<TailnetStatus> {
  onProgress("requesting a login link");
  const flags = loginFlags(spec, { askForTag: true });
  assertLoggedIn(
    await tailscaleUp(writer, flags, { ...spec, byLink: true }, spec.timeouts, onProgress),
    spec,
  );
  return untilRunning(host);
}

/**
 * Some control servers need the tag to be requested, and others reject that request if the key has the tag
 * (docs/dev/facts/tailscale.md#headscale). Tailscale's accepts both, so the tag is requested at once there. Any other
 * server gets the key alone first, and the tag is requested only if the key had none.
 */
async function loginByKey(
  host: Host,
  writer: Writer,
  spec: LoginSpec,
  keyFile: string,
  onProgress: (message: string) => void,
): Promise<TailnetStatus> {
  const attempt = (how: { askForTag: boolean; again?: boolean }) => {
    const flags = [`--auth-key=file:${keyFile}`, ...loginFlags(spec, how)];
    return tailscaleUp(writer, flags, { ...spec, byLink: false }, spec.timeouts, onProgress);
  };
  const askFirst = spec.loginServer === undefined;
  onProgress("logging in");
  const first = await attempt({ askForTag: askFirst });
  if (first.kind === "tags refused" && askFirst) {
    onProgress("logging in with the key's own tags");
    assertLoggedIn(await attempt({ askForTag: false }), spec);
  } else {
    assertLoggedIn(first, spec);
  }
  const status = await untilRunning(host);
  if (status.self.tags.includes(spec.tag) || askFirst) return status;
  onProgress(`requesting ${spec.tag}`);
  // The login is only seconds old, so repeating it cannot disconnect anybody.
  const second = await attempt({ askForTag: true, again: true });
  return second.kind === "ok" ? await untilRunning(host) : status;
}

export function loginFlags(
  spec: Pick<LoginSpec, "loginServer" | "tag">,
  { askForTag, again }: { askForTag: boolean; again?: boolean },
): string[] {
  return [
    ...(spec.loginServer === undefined ? [] : [`--login-server=${spec.loginServer}`]),
    ...(again ? ["--force-reauth"] : []),
    // The flag is passed even when it is empty, so that the tag of an earlier attempt is not kept as a setting.
    `--advertise-tags=${askForTag ? spec.tag : ""}`,
    "--accept-dns=false",
    "--accept-routes=false",
    "--shields-up=false",
  ];
}

function assertLoggedIn(answer: LoginAnswer, { loginServer, timeouts }: LoginSpec): void {
  if (answer.kind === "ok") return;
  if (answer.kind === "nobody came" && answer.waitingFor !== "control server") {
    throw answer.waitingFor === "login" ? notOpened(timeouts) : notApproved(loginServer, timeouts);
  }
  const message =
    answer.kind === "nobody came" ? "the control server did not respond within 60 s" : answer.message;
  const fix = `${FIXES[answer.kind]} then run ${advised("up")} again`;
  throw new UserError("E_LOGIN_FAILED", `the login to ${loginServer ?? "Tailscale"} failed`, {
    likely: lastLines(message, 3) || "tailscale up gave no reason",
    fix:
      answer.kind === "nobody came" && loginServer !== undefined
        ? `${fix}. If this host has logged out: ${AFTER_HEADSCALE_LOGOUT}`
        : fix,
  });
}

const FIXES: Record<Exclude<LoginAnswer["kind"], "ok">, string> = {
  "key refused": "create a new auth key (reusable, pre-approved, with the tag),",
  "tags refused": "use an auth key that has the tag, or add the tag to tagOwners in the tailnet policy;",
  "nobody came": "check that this host can reach the control server,",
  failed: "check tailscale status and journalctl -u tailscaled,",
};

function notOpened({ personMs }: LoginTimeouts): UserError {
  return new UserError("E_LOGIN_TIMEOUT", `the login was not completed within ${timeSpan(personMs)}`, {
    likely: "the login link was not opened, or the login in the browser was not finished",
    fix: `run ${advised("up")} again for a new link; add --login-timeout 30m to wait longer, or --auth-key-file FILE to log in unattended`,
  });
}

async function untilRunning(host: Host): Promise<TailnetStatus> {
  const tailnet = await poll(30_000, 500, () => readConnection(host));
  if (tailnet) return tailnet.status;
  throw new UserError(
    "E_LOGIN_FAILED",
    "the login succeeded, but no tailnet address was assigned within 30 s",
    {
      likely: "the control server is slow, or IPv4 is disabled for this host",
      fix: `check tailscale status, then run ${advised("up")} again`,
    },
  );
}

/** A distribution's build has no updater and rejects this setting, which is harmless. */
async function disableAutoUpdate(writer: Writer): Promise<void> {
  const argv = ["tailscale", "set", "--auto-update=false"] as const;
  const { exitCode, stderr } = await writer.run(argv, { timeoutMs: 15_000 });
  if (exitCode === 0 || stderr.includes("not supported")) return;
  throw new UserError("E_LOGIN_FAILED", "Tailscale auto-update could not be disabled", {
    likely: stderr.trim(),
    fix: "tailscale set --auto-update=false",
  });
}

/**
 * Passes the key in a file that is unlinked before it is written, so the key appears in no argument list, and nothing
 * remains if this process is killed. tailscale reads it through this process's file descriptor, as often as it needs.
 */
async function withKeyFile<T>(key: string, use: (path: string) => Promise<T>): Promise<T> {
  const path = `/dev/shm/tailmox-${randomUUID()}`;
  const file = await open(path, "wx", 0o600);
  try {
    await unlink(path);
    await file.writeFile(key);
    return await use(`/proc/${process.pid}/fd/${file.fd}`);
  } finally {
    await file.close();
  }
}

/** Another host cannot read this process's descriptors. The file is in memory, and its key admits only one host. */
async function withRemoteKeyFile<T>(
  key: string,
  use: (path: string) => Promise<T>,
  writer: Writer,
): Promise<T> {
  const path = "/run/tailmox-auth-key";
  await writer.write(path, key, 0o600);
  try {
    return await use(path);
  } finally {
    await writer.remove(path);
  }
}

/** Controls how a login waits for a person. */
interface LoginTimeouts {
  /** How long to wait for somebody to open the login link or approve the host. */
  readonly personMs: number;
  /** Shows a URL that somebody has to open. */
  readonly visit: (message: string, url: string) => void;
}

/**
 * Runs `tailscale up`, which would otherwise wait forever, with timeouts: 60 s for the control server, and `personMs`
 * for a person, who is shown the URL to open. Existing settings are repeated, as the command requires
 * (docs/dev/facts/tailscale.md#all-settings-or-none). A refusal is tried a second time. Ctrl-C throws E_INTERRUPTED.
 */
export async function tailscaleUp(
  writer: Writer,
  flags: readonly string[],
  spec: { readonly byLink: boolean; readonly loginServer: string | undefined },
  timeouts: LoginTimeouts,
  onProgress: (message: string) => void,
): Promise<LoginAnswer> {
  const run = (more: readonly string[]) =>
    runWithTimeouts(writer, [...flags, ...more], spec, timeouts, onProgress);
  const attempt = async (): Promise<LoginAnswer> => {
    const first = await run([]);
    const others = unmentionedFlags(first.stderr, [...flags, "--timeout"]);
    const { exitCode, stderr, waitingFor } = others.length === 0 ? first : await run(others);
    return waitingFor === undefined ? readLoginAnswer(exitCode, stderr) : { kind: "nobody came", waitingFor };
  };
  const answer = await attempt();
  if (answer.kind !== "key refused" && answer.kind !== "tags refused") return answer;
  await clock.sleep(STALE_MS);
  return attempt();
}

/**
 * tailscaled 1.102.3 can report the result of the previous attempt. Directly after a wrong key, 3 of 60 valid keys were
 * refused with that key's error, and accepted a second later. That included single-use keys.
 */
const STALE_MS = 1_000;

async function runWithTimeouts(
  writer: Writer,
  flags: readonly string[],
  { byLink, loginServer }: { byLink: boolean; loginServer: string | undefined },
  { personMs, visit }: LoginTimeouts,
  onProgress: (message: string) => void,
): Promise<Pick<RunResult, "exitCode" | "stderr"> & { waitingFor?: WaitingFor }> {
  // The command also gets its own timeout, so that it does not run forever if tailmox dies.
  const longestMs = Math.max(personMs, SERVER_MS) + 5_000;
  const argv: Argv = ["tailscale", "up", ...flags, `--timeout=${Math.ceil(longestMs / 1000)}s`];
  const ended = new AbortController();
  const ending = writer.run(argv, { timeoutMs: longestMs + 5_000, signal: ended.signal });
  let waitingFor: WaitingFor = "control server";
  let since = clock.monotonic();
  let shown = "";
  for (;;) {
    const result = await Promise.race([ending, clock.sleep(500).then(() => undefined)]);
    if (result) return result;
    const now = await readWaitingFor(writer, byLink, loginServer);
    if (now.waitingFor !== waitingFor) since = clock.monotonic();
    waitingFor = now.waitingFor;
    if (now.url !== shown && now.url !== "") {
      shown = now.url;
      visit(`${INSTRUCTIONS[waitingFor]} (within ${timeSpan(personMs)})`, now.url);
    }
    if (waitingFor !== "control server") onProgress(PROGRESS[waitingFor]);
    const late = clock.monotonic() - since > (waitingFor === "control server" ? SERVER_MS : personMs);
    if (!late && !stopAsked()) continue;
    ended.abort();
    await ending;
    if (stopAsked()) throw stopped();
    return { exitCode: null, stderr: "", waitingFor };
  }
}

/** Waits until an administrator has approved this host. Returns false after `personMs`. */
async function untilApproved(
  reader: Reader,
  loginServer: string | undefined,
  { personMs, visit }: LoginTimeouts,
): Promise<boolean> {
  const deadline = clock.monotonic() + personMs;
  visit(`${INSTRUCTIONS.approval} (within ${timeSpan(personMs)})`, adminPage(loginServer));
  while (clock.monotonic() < deadline) {
    if (stopAsked()) throw stopped();
    if ((await readWaitingFor(reader, false, loginServer)).waitingFor !== "approval") return true;
    await clock.sleep(500);
  }
  return false;
}

async function readWaitingFor(
  reader: Reader,
  byLink: boolean,
  loginServer: string | undefined,
): Promise<{ waitingFor: WaitingFor; url: string }> {
  const { stdout } = await reader.run(["tailscale", "status", "--json", "--peers=false"], {
    timeoutMs: 10_000,
  });
  const status = parseStatus(stdout);
  if (status?.state === "NeedsMachineAuth") return { waitingFor: "approval", url: adminPage(loginServer) };
  if (byLink && status?.state === "NeedsLogin" && status.authUrl !== "") {
    return { waitingFor: "login", url: status.authUrl };
  }
  return { waitingFor: "control server", url: "" };
}

const SERVER_MS = 60_000;

const INSTRUCTIONS: Record<WaitingFor, string> = {
  login: "Open this page and log in",
  approval: "A tailnet administrator must approve this host",
  "control server": "",
};

const PROGRESS: Record<Exclude<WaitingFor, "control server">, string> = {
  login: "waiting for you to open the login link",
  approval: "waiting for an administrator's approval",
};

function stopped(): UserError {
  return new UserError("E_INTERRUPTED", "interrupted while waiting for the login", {
    likely: "Ctrl-C, a signal, or a closed terminal",
    fix: `run ${advised("up")} again to resume with a new login link`,
  });
}

/** Waits for a tailnet administrator to approve a host that is already logged in. It changes nothing. */
export function awaitApproval(loginServer: string | undefined, timeouts: LoginTimeouts): Step {
  return {
    name: "approval",
    title: "wait for a tailnet administrator to approve this host",
    why: "this tailnet requires approval for new devices",
    usually: "waits for an administrator",
    check: async (host) => {
      const facts = await readTailnet(host);
      return facts.kind === "answers" && facts.status.state !== "NeedsMachineAuth";
    },
    do: async (host, onProgress) => {
      onProgress("waiting for an administrator's approval");
      if (await untilApproved(host, loginServer, timeouts)) return "approved";
      throw notApproved(loginServer, timeouts);
    },
  };
}

function notApproved(loginServer: string | undefined, { personMs }: LoginTimeouts): UserError {
  return new UserError("E_NOT_APPROVED", `this host was not approved within ${timeSpan(personMs)}`, {
    likely: "this tailnet requires approval for new devices",
    fix: `approve it at ${adminPage(loginServer)}, then run ${advised("up")} again; add --login-timeout 30m to wait longer`,
  });
}
