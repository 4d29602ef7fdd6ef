import { afterEach, beforeEach, describe, expect, test } from "bun:test";
import { readFile, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { parse } from "jsonc-parser";
import { projectDir } from "../../../lab/paths.ts";
import { refusalOf } from "../../../lab/tailnet/mock-api/policy.ts";
import { ALLOW_ALL, DEFAULT_POLICY } from "../../../lab/tailnet/mock-api/state.ts";
import { run } from "../../../src/host/run.ts";
import { device, makeTailnet, type TestTailnet, TOKEN } from "./tailnet.ts";

describe("the policy commands on a new tailnet", () => {
  let tailnet: TestTailnet;
  beforeEach(async () => {
    tailnet = await makeTailnet();
    await writeFile(join(tailnet.root, "token"), `${TOKEN}\n`, { mode: 0o600 });
  });
  afterEach(() => tailnet.stop());

  const policy = (args: readonly string[], input = "") =>
    run([process.execPath, join(projectDir, "src/main.ts"), "tailnet", "policy", ...args], {
      env: { TAILMOX_API_URL: tailnet.api.url },
      input,
      timeoutMs: 20_000,
    });
  const login = () => ["--credentials", join(tailnet.root, "token")];
  const apply = (...more: string[]) => {
    const paths = ["--log-file", join(tailnet.root, "log"), "--backup-dir", join(tailnet.root, "backups")];
    return policy(["apply", "--yes", ...login(), ...paths, ...more]);
  };
  const check = async (text: string, ...more: string[]) =>
    JSON.parse((await policy(["check", "-", "--json", ...more], text)).stdout).result;
  const inOneLine = (text: string) => text.replace(/\s+/g, " ");
  const defineService = () => {
    const name = "svc:tailmox";
    tailnet.state.services.set(name, { name, addrs: [], ports: [], tags: [], comment: "", hosts: [] });
  };

  test.each(["grants", "acls"])("the printed %s can be saved, and name no Service", async (style) => {
    const { stdout } = await policy(["print", "--style", style, "--qdevice", "tag:qdevice"]);
    expect(refusalOf(stdout, [])).toBeUndefined();
    expect(stdout).not.toContain("svc:");
  });

  test("after apply, a second one changes nothing, and the allow-all rule can be removed", async () => {
    expect((await apply()).exitCode).toBe(0);
    const applied = tailnet.state.policy;
    expect((await apply()).stdout).toContain("Nothing was changed");
    expect(tailnet.state.policy).toBe(applied);
    expect(applied).not.toContain("svc:");
    expect(await check(applied.replace(ALLOW_ALL, ""))).toMatchObject({
      verdict: "works",
      serviceApproved: false,
    });
  });

  test("the tests that apply adds keep the cluster's rules from being removed", async () => {
    tailnet.state.policy = '{ "grants": [] }';
    tailnet.state.devices.push(device({ hostname: "pve1" }));
    expect((await apply()).exitCode).toBe(0);
    const edited = tailnet.state.policy.replace('"udp:5405-5412",', "");
    expect(refusalOf(edited, ["tag:tailmox"])?.message).toBe("test(s) failed");
  });

  test("check says that the cluster depends on the allow-all rule, until apply has run", async () => {
    const remote = async () => inOneLine((await policy(["check", "--remote", ...login()])).stdout);
    const before = await remote();
    expect(before).toContain("depends on the catch-all rule in line 10");
    expect(before).not.toContain("restrict these rules");
    await apply();
    expect(await remote()).not.toContain("catch-all");
  });

  test("print merges into a file or standard input, and leaves the file alone", async () => {
    const own = DEFAULT_POLICY.replace("{\n", '{\n\t"tagOwners": {"tag:nas": []},\n');
    const file = join(tailnet.root, "policy.hujson");
    await writeFile(file, own);
    const { stdout, exitCode } = await policy(["print", file]);
    expect([exitCode, refusalOf(stdout, [])]).toEqual([0, undefined]);
    expect(Object.keys(parse(stdout).tagOwners)).toEqual(["tag:nas", "tag:tailmox"]);
    expect((await check(stdout.replace(ALLOW_ALL, ""))).verdict).toBe("works");
    expect((await policy(["print", "-"], stdout)).stdout).toBe(stdout);
    expect(await readFile(file, "utf8")).toBe(own);
    expect(tailnet.state.requests).toEqual([]);
  });

  test.each(["", '{ "grants": [', '{ "src": ["*"], "dst": ["*"] }'])(
    "print outputs nothing to paste for the input %j",
    async (input) => {
      const { stdout, stderr } = await policy(["print", "-"], input);
      expect([stdout, stderr]).toEqual(["", expect.stringContaining("E_POLICY_SYNTAX")]);
    },
  );

  test("print warns if the new rules would fail one of the owner's tests", async () => {
    const own = '{ "grants": [], "tests": [{ "src": "anna@example.com", "deny": ["tag:tailmox:22"] }] }';
    const merged = await policy(["print", "-", "--admin-ssh", "--admins", "anna@example.com"], own);
    expect(merged.exitCode).toBe(4);
    expect(inOneLine(merged.stderr)).toContain("anna@example.com can reach tag:tailmox:22");
  });

  test("check rejects a file with a test of an autogroup, but not a policy that the server has saved", async () => {
    await apply();
    const tests = '"tests": [{ "src": "autogroup:member", "deny": ["tag:tailmox:22"] }],';
    tailnet.state.policy = tailnet.state.policy.replace('// "tests": [],', tests);
    expect((await check(tailnet.state.policy)).verdict).toBe("broken");
    expect((await policy(["check", "--remote", ...login()])).exitCode).toBe(0);
  });

  test("a defined Service gets its rules without a flag, and check then finds it in the file", async () => {
    defineService();
    await apply("--service", "none");
    expect(tailnet.state.policy).not.toContain("svc:");
    await apply();
    expect((await check(tailnet.state.policy)).serviceApproved).toBe(true);
  });

  test("a credential that may not see Services gets advice that works", async () => {
    defineService();
    tailnet.state.tokens.set(TOKEN, { scopes: ["policy_file"], usesLeft: 100 });
    expect(inOneLine((await apply()).stdout)).toContain("add --service svc:tailmox");
    await apply("--service", "svc:tailmox");
    expect((await check(tailnet.state.policy)).serviceApproved).toBe(true);
  });

  test("--admin-ssh opens SSH to the nodes and the QDevice host, also without the web interface", async () => {
    const flags = ["--no-web", "--qdevice", "tag:qdevice", "--admins", "anna@example.com", "bob@example.com"];
    const { stdout } = await policy(["print", "--admin-ssh", ...flags]);
    const src = ["anna@example.com", "bob@example.com"];
    expect(parse(stdout).grants.slice(2)).toEqual([
      { src, dst: ["tag:tailmox"], ip: ["tcp:22"] },
      { src, dst: ["tag:qdevice"], ip: ["tcp:22"] },
    ]);
    expect((await check(stdout, "--admin-ssh", ...flags)).verdict).toBe("works");
    const without = (await policy(["print", ...flags])).stdout;
    expect((await check(without, "--admin-ssh", ...flags)).verdict).toBe("incomplete");
  });

  test("apply says that its rule for guests keeps a LAN open that the allow-all rule opens today", async () => {
    const routes = ["192.168.1.0/24"];
    tailnet.state.devices.push(
      device({ hostname: "nas", tags: [], advertisedRoutes: routes, enabledRoutes: routes }),
    );
    const { exitCode, stdout } = await apply("--guest-subnet", ...routes);
    expect(exitCode).toBe(0);
    expect(inOneLine(stdout)).toContain("keep 192.168.1.0/24 behind the subnet router nas open");
  });
});
