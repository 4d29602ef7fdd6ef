import { afterEach, beforeEach, describe, expect, test } from "bun:test";
import { readFileSync, readlinkSync } from "node:fs";
import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import {
  hostsFile,
  planRestoredHosts,
  restoreHostsFile,
} from "../../../../src/cluster/access/hosts-steps.ts";
import { scheduleRenewal } from "../../../../src/cluster/access/web-interface.ts";
import { UserError } from "../../../../src/errors.ts";
import { openGate } from "../../../../src/host/gate.ts";
import { type Host, openHost } from "../../../../src/host/host.ts";
import { noJournal } from "../../../../src/host/log.ts";
import type { Step } from "../../../../src/host/step.ts";
import { corosyncOrder, removeDropIn } from "../../../../src/membership/steps/corosync-drop-in.ts";
import { type JoinSpec, joinCluster } from "../../../../src/membership/steps/join-cluster.ts";
import { logIn } from "../../../../src/membership/steps/log-in.ts";
import { ARMED_FILE, JOINING_FILE, REPORT_FILE } from "../../../../src/state/records/join-guard.ts";
import { type FakeHost, fakeHost } from "../../fake-host.ts";
import { memberWithKeys } from "../member-with-keys.ts";

const open = ({ transport }: FakeHost) => openHost(transport, openGate(noJournal), noJournal);
const still = () => undefined;

describe.each([
  [
    "hosts file",
    hostsFile({
      node: "pve3",
      address: "100.64.0.6",
      before: "192.168.1.20",
      entries: [{ address: "100.64.0.6", name: "pve3", dnsName: "pve3.ts.net" }],
    }),
    async (host: Host) => {
      const restored = await planRestoredHosts(host, "pve3");
      if (restored) await restoreHostsFile("pve3", restored).do(host, still);
    },
  ],
  ["corosync's order", corosyncOrder(), removeDropIn],
])("%s", (_, step: Step, takeBack: (host: Host) => Promise<void>) => {
  test("is done after it has run, and undo restores the previous state", async () => {
    const fake = fakeHost({ "/etc/hosts": "192.168.1.20 pve3.lan pve3 # by the installer\n" }, {});
    const host = open(fake);
    const before = await host.text("/etc/hosts");
    expect(await step.check?.(host)).toBe(false);
    await step.do(host, still);
    expect(await step.check?.(host)).toBe(true);
    await takeBack(host);
    expect(await step.check?.(host)).toBe(false);
    expect(await host.text("/etc/hosts")).toBe(before);
  });
});

test("a name that could inject a setting into the renewal unit is refused", () => {
  for (const dnsName of ["pve1.ts.net\nExecStart=reboot", "pve1.ts.net --x", "%i", "$HOME"])
    expect(() => scheduleRenewal({ node: "pve1", dnsName })).toThrow("cannot be used in a systemd unit");
});

describe("a login", () => {
  const status = (tags: readonly string[]) =>
    JSON.stringify({
      Version: "1.102.3",
      TUN: true,
      BackendState: "Running",
      Self: { DNSName: "pve1.ts.net.", TailscaleIPs: ["100.64.0.1"], Tags: tags },
    });
  const REFUSED = "backend error: requested tags [tag:tailmox] are invalid or not permitted";

  /** A control server that takes or refuses the wish for a tag. */
  function server({ carried, wish }: { carried: boolean; wish: "granted" | "refused" }): FakeHost {
    return fakeHost(
      {},
      { "tailscale debug prefs": "{}", "tailscale status": status([]) },
      (line, _, answers) => {
        if (!line.startsWith("tailscale up")) return undefined;
        const wished = line.includes("--advertise-tags=tag:tailmox");
        if (wished && wish === "refused") return { exitCode: 1, stderr: REFUSED };
        answers["tailscale status"] = status(carried || wished ? ["tag:tailmox"] : []);
        return undefined;
      },
    );
  }
  const ups = ({ changes }: FakeHost) => changes.filter((change) => change.startsWith("run tailscale up"));
  const timeouts = { personMs: 1_000, visit: () => undefined };
  const spec = { authKey: "hskey-auth-secret", tag: "tag:tailmox", timeouts };

  test("at another control server does not request the tag if the key has it", async () => {
    const fake = server({ carried: true, wish: "refused" });
    await logIn({ ...spec, loginServer: "https://hs.example" }).do(open(fake), still);
    expect(ups(fake)).toHaveLength(1);
    expect(ups(fake)[0]).toContain("--advertise-tags= ");
  });

  test("at another control server requests the tag if the key has none", async () => {
    const fake = server({ carried: false, wish: "granted" });
    await logIn({ ...spec, loginServer: "https://hs.example" }).do(open(fake), still);
    expect(ups(fake)).toHaveLength(2);
    expect(ups(fake)[1]).toContain("--advertise-tags=tag:tailmox");
  });

  test("at Tailscale requests the tag first, and retries without it if that is refused", async () => {
    const fake = server({ carried: true, wish: "refused" });
    await logIn({ ...spec, loginServer: undefined }).do(open(fake), still);
    expect(ups(fake).map((line) => /--advertise-tags=\S*/.exec(line)?.[0])).toEqual([
      "--advertise-tags=tag:tailmox",
      // A refusal counts when it comes twice.
      "--advertise-tags=tag:tailmox",
      "--advertise-tags=",
    ]);
  });

  test("passes the key neither as an argument nor in a file that a killed run would leave", async () => {
    const fake = fakeHost({}, { "tailscale debug prefs": "{}", "tailscale status": status([]) }, (line) => {
      const path = /--auth-key=file:(\S+)/.exec(line)?.[1];
      if (path === undefined) return undefined;
      // As often as it is read.
      expect([readFileSync(path, "utf8"), readFileSync(path, "utf8")]).toEqual([spec.authKey, spec.authKey]);
      expect(readlinkSync(path)).toEndWith(" (deleted)");
      return undefined;
    });
    await logIn({ ...spec, loginServer: undefined }).do(open(fake), still);
    expect(ups(fake)).toHaveLength(1);
    expect(ups(fake)[0]).toContain("--auth-key=file:");
    expect(fake.changes.join("\n")).not.toContain("secret");
  });

  test("has the settings that a cluster needs from the start", async () => {
    const fake = server({ carried: true, wish: "granted" });
    await logIn({ ...spec, loginServer: undefined }).do(open(fake), still);
    for (const flag of ["--accept-dns=false", "--accept-routes=false", "--shields-up=false"]) {
      expect(ups(fake)[0]).toContain(flag);
    }
    expect(fake.changes).toContain("run tailscale set --auto-update=false");
  });
});

describe("a join", () => {
  let root: string;
  let there: Awaited<ReturnType<typeof memberWithKeys>>;
  let spec: JoinSpec;
  const OTHER = "ssh-rsa AAAAother root@pve1\n";
  beforeEach(async () => {
    root = await mkdtemp(join(tmpdir(), "tailmox-"));
    there = await memberWithKeys(root, OTHER);
    spec = { ...SPEC, member: openHost(there, openGate(noJournal), noJournal) };
  });
  afterEach(() => rm(root, { recursive: true, force: true }));
  const cluster = {
    name: "tailmox",
    quorate: true,
    expectedVotes: 1,
    presentVotes: 1,
    qdevice: false,
    members: [{ name: "pve1", id: 1, link0: "100.64.0.1", votes: 1, published: "100.64.0.1", online: true }],
  };
  const SPEC: Omit<JoinSpec, "member"> = {
    cluster,
    through: { name: "pve1", address: "100.64.0.1" },
    node: "pve3",
    address: "100.64.0.3",
    hostKey: { type: "ssh-ed25519", key: "NEW" },
    timeoutMs: 900,
    readCluster: async () => cluster,
    removeFromCluster: () => Promise.reject(new Error("nobody asked for that")),
    lock: { members: () => [], release: async () => undefined },
  };
  const STANDALONE = {
    "/etc/pve/.members": '{"nodename": "pve3", "version": 1}',
    "/root/.ssh/id_rsa.pub": "ssh-rsa AAAAmine root@pve3\n",
  };
  const ANSWERS = { "pvesh get": "{}", "systemctl show": "ActiveState=inactive\n" };

  /** A host whose `pvecm add` prints this, and whose unit then is in this state. */
  function joining(
    stdout: string,
    more: { stderr?: string; state?: string; files?: Record<string, string> } = {},
  ) {
    let input: string | undefined;
    const fake = fakeHost(STANDALONE, ANSWERS, (line, files, answers) => {
      if (!line.startsWith("systemd-run")) return undefined;
      const unit = /--unit=(\S+)/.exec(line)?.[1] ?? "";
      input = files.get(`/run/tailmox/${unit}.in`);
      files.set(`/run/tailmox/${unit}.out`, stdout);
      files.set(`/run/tailmox/${unit}.err`, more.stderr ?? "");
      for (const [path, text] of Object.entries(more.files ?? {})) files.set(path, text);
      if (more.state) answers["systemctl show"] = `ActiveState=${more.state}\n`;
      return undefined;
    });
    return { fake, given: () => input };
  }

  test("has its root key accepted only from its address, and revokes the grant afterwards", async () => {
    const { fake } = joining("successfully added node 'pve3' to cluster.\n");
    let during = "";
    const host = openHost(
      {
        ...fake.transport,
        run: async (argv, options) => {
          if (argv[0] === "systemd-run") during = await there.keys();
          return fake.transport.run(argv, options);
        },
      },
      openGate(noJournal),
      noJournal,
    );
    expect(await joinCluster(spec).do(host, still)).toBe("joined");
    expect(during).toMatch(/^from="100\.64\.0\.3",expiry-time="\d+Z" ssh-rsa AAAAmine tailmox admit-/m);
    // A member's own line stays.
    expect(await there.keys()).toBe(`${OTHER}ssh-rsa AAAAmine root@pve3\n`);
  });

  test("that fails leaves the cluster's keys unchanged", async () => {
    const { fake } = joining("cluster not ready - no quorum?\n");
    await joinCluster(spec)
      .do(open(fake), still)
      .catch(() => undefined);
    expect(await there.keys()).toBe(OTHER);
  });

  test("replaces an older host key with the one that the node presents", async () => {
    const { fake } = joining("successfully added node 'pve3' to cluster.\n");
    await fake.transport.write(
      "/root/.ssh/known_hosts",
      "100.64.0.1 ssh-rsa OLD\ngithub.com ssh-rsa X\n",
      0o600,
    );
    await joinCluster(spec).do(open(fake), still);
    expect(await fake.transport.text("/root/.ssh/known_hosts")).toBe(
      "github.com ssh-rsa X\n100.64.0.1 ssh-ed25519 NEW\n",
    );
  });

  test("that is only creating certificates at its timeout gets more time, and stays in the cluster", async () => {
    const { fake } = joining("waiting for quorum...OK\n(re)generate node files\n", { state: "active" });
    const started = performance.now();
    const run: typeof fake.transport.run = async (argv, options) => {
      const base = await fake.transport.run(argv, options);
      const isDone = performance.now() - started > 2_500;
      if (isDone && argv[1] === "show") return { ...base, stdout: "ActiveState=inactive\n" };
      if (isDone && argv[0] === "corosync-quorumtool") {
        return { ...base, stdout: "Quorate: Yes\nExpected votes: 2\nTotal votes: 2\n" };
      }
      return base;
    };
    await fake.transport.write(
      "/etc/pve/.members",
      '{"nodename": "pve3", "version": 3, "cluster": {"name": "tailmox", "version": 2, "nodes": 2, "quorate": 1}}',
      0o400,
    );
    expect(await joinCluster(spec).do(open({ ...fake, transport: { ...fake.transport, run } }), still)).toBe(
      "joined",
    );
    expect(performance.now() - started).toBeGreaterThan(2_500);
    expect(fake.changes.join("\n")).not.toMatch(/systemctl stop|delnode/);
  });

  test("has systemd commit its success, because tailmox may have been killed by then", async () => {
    const { fake } = joining("successfully added node 'pve3' to cluster.\n");
    await joinCluster(spec).do(open(fake), still);
    const line = fake.changes.find((change) => change.startsWith("run systemd-run")) ?? "";
    const marks = ['ExecStopPost="grep" "--quiet" "^successfully added node "', `"${JOINING_FILE}"`];
    expect(marks.map((mark) => line.includes(mark))).toEqual([true, true]);
    // A file that is truncated when the next command opens it would be empty for grep, and for tailmox.
    expect(line).toContain("StandardOutput=append:");
  });

  test("that was refused fails although pvecm exits with 0, and reports that nothing is left", async () => {
    const { fake } = joining("An error occurred on the cluster node: cluster not ready - no quorum?\n", {
      stderr: "Cluster join aborted!\n",
    });
    const error: unknown = await joinCluster(spec)
      .do(open(fake), still)
      .catch((thrown: unknown) => thrown);
    expect(error).toMatchObject({ code: "E_JOIN_FAILED" });
    expect(error instanceof UserError && error.likely).toContain("cluster not ready - no quorum?");
    expect(String(error)).toContain("The join left nothing behind");
    expect(String(error)).toContain("pve3 is standalone and unchanged");
    expect(fake.changes.join("\n")).not.toContain("stop pve-cluster");
  });

  /** What the member says: it lists the joiner until it is told to forget it. */
  function member(order: string[]) {
    const own = { name: "pve3", id: 2, link0: "100.64.0.3", votes: 1, published: "", online: false };
    let listed = true;
    return {
      readCluster: async () =>
        listed
          ? { ...cluster, expectedVotes: 2, quorate: false, members: [...cluster.members, own] }
          : cluster,
      removeFromCluster: async () => {
        order.push("delnode");
        listed = false;
      },
    };
  }
  const HANGS = "Request addition of this node\nwaiting for quorum...";
  const ARMED = JSON.stringify({
    ...{ node: "pve3", cluster: "tailmox", unit: "tailmox-join-1", copies: "/c", saved: [], absent: [] },
    ...{ armedAt: "2026-11-23T07:00:00Z", firesAt: "2026-11-23T07:03:00Z" },
  });

  /** A host whose join hangs, with a guard that can restore it. */
  function hanging(order: string[]): FakeHost {
    return fakeHost(
      { ...STANDALONE, [ARMED_FILE]: ARMED },
      { "pvesh get": "{}", "systemctl show": "ActiveState=active\n" },
      (line, files, answers) => {
        if (line.startsWith("systemctl stop")) answers["systemctl show"] = "ActiveState=inactive\n";
        if (line.startsWith("systemctl")) order.push(line);
        if (line.startsWith("systemd-run")) {
          files.set(`/run/tailmox/${/--unit=(\S+)/.exec(line)?.[1]}.out`, HANGS);
          files.set("/etc/corosync/authkey", "x");
        }
        if (line === "systemctl start tailmox-guard.service") {
          const done = { outcome: "restored", at: "2026-11-23T07:02:00Z", files: 25, differing: [] };
          files.set(REPORT_FILE, JSON.stringify({ node: "pve3", cluster: "tailmox", copies: "/c", ...done }));
        }
        return undefined;
      },
    );
  }

  test("that hangs is rolled back in this order: pvecm, corosync, the node list, this host", async () => {
    const order: string[] = [];
    const fake = hanging(order);
    const doing = joinCluster({ ...spec, ...member(order) }).do(open(fake), still);
    const error: unknown = await doing.catch((thrown: unknown) => thrown);
    expect(error).toMatchObject({ code: "E_JOIN_TIMEOUT" });
    expect(String(error)).toContain('did not get past "waiting for quorum"');
    expect(String(error)).toContain("pve3 removed from the cluster (quorate, 1 of 1 votes)");
    expect(String(error)).toContain("its original /etc/pve (25 files verified)");
    const wanted = [
      /stop tailmox-join-/,
      /stop pve-cluster corosync/,
      /delnode/,
      /start tailmox-guard.service/,
    ];
    const places = wanted.map((words) => order.findIndex((line) => words.test(line)));
    expect(places).not.toContain(-1);
    expect(places).toEqual([...places].sort((a, b) => a - b));
    // It was told: the next run need not.
    expect(await fake.transport.text(REPORT_FILE)).toBeUndefined();
  });

  test("whose node no longer responds restores only this host, and says what to do next", async () => {
    const order: string[] = [];
    const fake = hanging(order);
    const gone = { ...spec, readCluster: () => Promise.reject(new Error("no route")) };
    const error: unknown = await joinCluster(gone)
      .do(open(fake), still)
      .catch((thrown: unknown) => thrown);
    expect(String(error)).toContain("pve1 did not respond, so it is unknown whether it still lists pve3");
    expect(String(error)).toContain("its original /etc/pve (25 files verified)");
    expect(error instanceof UserError && error.fix).toContain("removes the stale entry first");
    expect(order).not.toContain("delnode");
  });

  test("whose corosync does not stop is not removed from the cluster", async () => {
    const order: string[] = [];
    const fake = fakeHost(
      { ...STANDALONE, "/etc/corosync/authkey": "x" },
      { "systemctl show corosync": "ActiveState=deactivating\n", ...ANSWERS },
    );
    const doing = joinCluster({ ...spec, ...member(order) }).do(open(fake), still);
    const error: unknown = await doing.catch((thrown: unknown) => thrown);
    expect(String(error)).toContain("corosync does not stop, even after SIGKILL");
    expect(error instanceof UserError && error.fix).toContain("tailmox help recovery");
    expect(order).toEqual([]);
  }, 300_000);
});
