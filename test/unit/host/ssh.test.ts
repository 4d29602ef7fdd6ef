import { expect, test } from "bun:test";
import { mkdtemp, rm, writeFile } from "node:fs/promises";
import { join } from "node:path";
import type { Writer } from "../../../src/host/host.ts";
import { run } from "../../../src/host/run.ts";
import { presentedHostKey, sshFromMember, sshOptions } from "../../../src/host/ssh.ts";
import { fakeHost } from "../fake-host.ts";

/** A host with these keys, of which a scan asks for some; each type of a scan is a connection to sshd. */
function answering(keys: readonly string[]) {
  let connections = 0;
  return {
    name: "pve1",
    connections: () => connections,
    run: async (argv: readonly string[]) => {
      const wanted = (argv[argv.indexOf("-t") + 1] ?? "").split(",");
      connections += wanted.length;
      const found = keys.filter((key) => wanted.some((type) => key.startsWith(`ssh-${type} `)));
      const banner = keys.length === 0 ? "" : "# 100.64.0.1:22 SSH-2.0-OpenSSH_9.2\n";
      const stdout = banner + found.map((key) => `100.64.0.1 ${key}\n`).join("");
      return { argv, exitCode: 0, stdout, stderr: "", timedOut: false, durationMs: 1 };
    },
    text: async () => undefined,
    list: async () => [],
  };
}

test("the ed25519 host key is preferred, and one connection is enough to read it", async () => {
  const both = answering(["ssh-rsa AAAAB3", "ssh-ed25519 AAAAC3"]);
  expect(await presentedHostKey(both, "100.64.0.1")).toEqual({ type: "ssh-ed25519", key: "AAAAC3" });
  expect(both.connections()).toBe(1);
  expect(await presentedHostKey(answering(["ssh-rsa AAAAB3"]), "100.64.0.1")).toEqual({
    type: "ssh-rsa",
    key: "AAAAB3",
  });
});

test("a host that presents none has none", async () => {
  expect(await presentedHostKey(answering([]), "100.64.0.1")).toBeUndefined();
});

test("a peer gains nothing from root's SSH configuration, and is offered root's keys", async () => {
  const folder = await mkdtemp("/tmp/tailmox-ssh-");
  const config = join(folder, "config");
  const grants = ["ForwardAgent yes", "RemoteForward 2222 localhost:22", "PermitLocalCommand yes"];
  await writeFile(
    config,
    ["Host *", ...grants, "LocalCommand touch /tmp/x", "ProxyCommand nc %h"].join("\n"),
  );
  // The last -F counts; the first stands for the file that ssh would read by itself.
  const effective = async (...options: string[]) =>
    (await run(["ssh", "-G", "-F", config, ...options, "root@100.64.0.1"])).stdout;
  const granted = /^(?:forwardagent yes|remoteforward|permitlocalcommand yes|localcommand|proxycommand)/m;
  expect(await effective()).toMatch(granted);
  const ours = await effective(...sshOptions("100.64.0.1", { type: "ssh-ed25519", key: "AAAA" }));
  expect(ours).not.toMatch(granted);
  expect(ours).toContain("identityfile ~/.ssh/id_rsa\n");
  expect(ours).toContain("identityfile ~/.ssh/id_ed25519\n");
  // From one member to another it is that member's root whose settings must not count.
  const ran: (readonly string[])[] = [];
  const outer = fakeHost({}, {}).transport;
  const noting: Writer = {
    ...outer,
    run: (argv, options) => {
      ran.push(argv);
      return outer.run(argv, options);
    },
  };
  await sshFromMember(noting, { name: "pve2", address: "100.64.0.2" }).run(["true"]);
  const [[, ...words] = []] = ran;
  expect(await effective(...words.slice(0, words.indexOf("--") - 1))).not.toMatch(granted);
  await rm(folder, { recursive: true });
});
