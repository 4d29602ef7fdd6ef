import { expect, test } from "bun:test";
import { readLoginProblems } from "../../../src/cluster/access/root-login.ts";
import { brokenRules } from "../../../src/cluster/access/sshd-rules.ts";
import type { Reader } from "../../../src/host/host.ts";
import { runScript } from "./sandbox.ts";

const [MAIN, DROP_IN] = ["etc/ssh/sshd_config", "etc/ssh/sshd_config.d/10.conf"];
const INCLUDE = "Include sshd_config.d/*.conf\n";
/** Prints the first value of each keyword, from the drop-in and then from its input. */
const SSHD = `cat /${DROP_IN} - | sed 's/.*/\\L&/' | sort -s -u -k1,1; echo passwordauthentication yes`;
const BASH = `BASH_ENV=/root/.bashrc; [ "$1" = -c ] && export BASH_ENV; exec /./bin/bash --norc "$@"`;

async function problems(
  given: Record<string, string>,
  programs: Record<string, string> = {},
  isJoining = true,
) {
  const files = {
    ...{ [MAIN]: `${INCLUDE}PermitRootLogin yes\n`, [DROP_IN]: "", "etc/bash.bashrc": "" },
    ...{ "etc/passwd": "root:x:0:0::/root:bash\n", ...given },
  };
  const run: Reader["run"] = async (argv) => {
    const setup = { files, programs: { sshd: SSHD, bash: BASH, id: "echo root", ...programs } };
    const { stdout, stderr, status } = runScript("host/scripts/read-root-login.pl", argv.slice(4), setup);
    return { argv, stdout, stderr, exitCode: status, timedOut: false, durationMs: 0 };
  };
  const found = await readLoginProblems(
    { run },
    { name: "pve2", address: "100.64.0.2", sources: [], isJoining },
  );
  return found.map(({ level, what, fix }) => `${level}: ${what}; ${fix}`).join("\n");
}

test.each<[Record<string, string>, RegExp]>([
  [{}, /^$/],
  [{ [DROP_IN]: "# Strict\nPermitRootLogin no\n" }, /^broken: .*: "PermitRootLogin no" in \S+10.conf:2;/],
  [{ [DROP_IN]: "AllowUsers a\nMatch User a\n" }, /prohibit-password", "AllowUsers root" above \S+10.conf:2/],
  [{ [DROP_IN]: "AllowTcpForwarding no\n" }, /^advice: .* forbids forwarding/],
  [{ [MAIN]: "PermitRootLogin no\n" }, /^advice: Proxmox will allow root .*$/],
  [{ [MAIN]: INCLUDE, [DROP_IN]: "PermitRootLogin prohibit-password\n" }, /^$/],
  [{ "root/.bashrc": "a=1\necho Welcome\nb=2\n" }, /^broken: .* own output .* \/root\/.bashrc:2;/],
  [{ "root/.bashrc": "a=1\nexec cat\nb=2\n" }, /^broken: .* does not run .* \/root\/.bashrc:2;/],
  [{ "root/.bashrc": "case $- in *i*) echo Welcome ;; esac\n" }, /^$/],
  [{ "etc/passwd": "root:x:0:0::/root:missing\n" }, /^broken: .* in \/etc\/passwd:1; .*usermod/],
  [{ "etc/hosts": "#\n# Ansible managed\n" }, /^advice: \/etc\/hosts:2 .* Ansible manages/],
  [{ "etc/hosts": "# BEGIN ANSIBLE MANAGED BLOCK\n" }, /^$/],
])("a joining host with %j", async (files, expected) => {
  expect(await problems(files)).toMatch(expected);
});

test("after the join, pvecm no longer corrects sshd_config or the link to the keys", async () => {
  expect(await problems({ [MAIN]: "PermitRootLogin no\n" }, {}, false)).toMatch(
    /^broken: .*sshd_config:1.*\n.*no longer a link/,
  );
});

test("a failure of sshd is reported", async () => {
  const failing = (text: string) => problems({}, { sshd: `echo ${text} >&2; exit 255` });
  expect(await failing("/dev/stdin: line 7: Bad configuration option")).toMatch(
    /^broken: .*sshd_config: line 7/,
  );
  expect(await failing("Missing privilege separation directory")).toContain("could not be checked");
});

test.each<[Record<string, string>, string]>([
  [{ AllowUsers: "anna r??t@100.64.0.0/10", AllowGroups: "ro*", DenyUsers: "root@10.*" }, ""],
  [{ AllowUsers: "root@192.168.*", AllowGroups: "sudo" }, "AllowUsers,AllowGroups"],
  [{ AllowUsers: "root@*,!100.64.0.1" }, "AllowUsers"],
  [{ DenyUsers: "root", DenyGroups: "root" }, "DenyUsers,DenyGroups"],
  [{ Port: "2222", ListenAddress: "0.0.0.0:2222" }, "Port"],
  [{ Port: "2222", ListenAddress: "100.64.0.2:22" }, ""],
  [{ Port: "22", ListenAddress: "192.168.1.2:22" }, "ListenAddress"],
  [{ AddressFamily: "inet6", ListenAddress: "[::]:22" }, "AddressFamily"],
  [{ AuthorizedKeysFile: "/etc/ssh/keys/%u" }, "AuthorizedKeysFile"],
  [{ AuthorizedKeysFile: "/etc/ssh/keys/%u %h/.ssh/authorized_keys" }, ""],
  [{ AuthenticationMethods: "publickey,password" }, "AuthenticationMethods"],
  [{ HostKeyAlgorithms: "ssh-ed25519,rsa-sha2-512-cert-v01@openssh.com" }, "HostKeyAlgorithms"],
])("the settings %j break: %s", (settings, expected) => {
  const setting = (keyword: string) => settings[keyword]?.split(" ") ?? [];
  const login = { setting, source: "100.64.0.1", address: "100.64.0.2", groups: ["root"], hasSocket: false };
  expect(
    brokenRules([login])
      .map(({ keyword }) => keyword)
      .join(),
  ).toBe(expected);
});
