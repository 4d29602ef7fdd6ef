import { z } from "zod";
import { UserError } from "../errors.ts";
import { textOf } from "../host/bytes.ts";
import type { Host, HostKey, Reader, Writer } from "../host/host.ts";
import { parseJson } from "../host/json.ts";
import { parseAddresses, parseNeighbours } from "../host/network.ts";
import { poll } from "../host/run.ts";
import { filesByCommand, presentedHostKey } from "../host/ssh.ts";
import type { TestbedHost, TestVm } from "./vms.ts";

/** A connection to a running test VM. */
export interface Guest {
  readonly vm: TestVm;
  readonly by: "agent" | "ssh";
  readonly inside: Host;
}

/** Where to reach a VM over SSH, which large files and terminals need. */
interface SshEndpoint {
  readonly address: string;
  readonly key: HostKey;
}

/** Tries the guest agent and then SSH, for about 25 s at most. Returns undefined if neither responds. */
export async function tryGuest(hypervisor: TestbedHost, vm: TestVm): Promise<Guest | undefined> {
  const agent = hypervisor.host.beyond((outer) => agentTransport(vm.name, vm.vmid, outer));
  if ((await agent.run(["true"], { timeoutMs: 5_000 })).exitCode === 0)
    return { vm, by: "agent", inside: agent };
  const endpoint = await endpointByNeighbours(hypervisor, vm);
  const inside = endpoint && (await logIn(hypervisor, vm, endpoint));
  return inside && { vm, by: "ssh", inside };
}

/** Logs in to a VM over SSH, or returns undefined if that fails. */
export async function logIn({ host }: TestbedHost, { name }: TestVm, endpoint: SshEndpoint) {
  const inside = host.ssh({ ...endpoint, name });
  return (await inside.run(["true"], { timeoutMs: 10_000 })).exitCode === 0 ? inside : undefined;
}

/** Waits for a VM to boot. Throws E_TESTBED_SILENT after `ms`. */
export async function awaitGuest(hypervisor: TestbedHost, vm: TestVm, ms: number): Promise<Guest> {
  const guest = await poll(ms, 1_000, () => tryGuest(hypervisor, vm));
  if (guest) return guest;
  throw new UserError(
    "E_TESTBED_SILENT",
    `${vm.name} (VM ${vm.vmid}) did not respond within ${ms / 1000} s`,
    {
      likely: vm.config.agent
        ? "it is still booting, is hanging, or has no qemu-guest-agent"
        : "it has no guest agent in its configuration, and does not respond over SSH",
      fix: "check its console in the web interface, and see tailmox help testbed-template",
    },
  );
}

/**
 * Finds the VM's SSH endpoint. Address and host key are read inside the VM, so that no other machine is taken for it.
 */
export async function findSshEndpoint(
  hypervisor: TestbedHost,
  { vm, by, inside }: Guest,
): Promise<SshEndpoint> {
  const neighbour = by === "ssh" ? await endpointByNeighbours(hypervisor, vm) : undefined;
  if (neighbour) return neighbour;
  const [addresses, text] = await Promise.all([
    readLanAddresses(inside),
    inside.text("/etc/ssh/ssh_host_ed25519_key.pub"),
  ]);
  const [type = "", key = ""] = (text ?? "").split(" ");
  for (const address of addresses) {
    const offered = await presentedHostKey(hypervisor.host, address);
    if (offered?.type === type && offered.key === key) return { address, key: offered };
  }
  throw new UserError("E_TESTBED_SILENT", `cannot connect to ${vm.name} (VM ${vm.vmid}) over SSH`, {
    likely: "it has no address that this host can reach, or sshd is not running in it",
    fix: `on this host, check its addresses with qm guest exec ${vm.vmid} -- ip address, and see tailmox help testbed-template`,
  });
}

/** The IPv4 addresses that another host on the same network can use, which excludes loopback and the tailnet. */
export async function readLanAddresses(inside: Reader): Promise<string[]> {
  return parseAddresses((await inside.run(["ip", "-json", "address", "show"])).stdout)
    .filter(({ device, address }) => device !== "lo" && device !== "tailscale0" && !address.includes(":"))
    .map(({ address }) => address);
}

/** Looks the VM's MAC addresses up in the neighbour table, which works without a guest agent. */
async function endpointByNeighbours(hypervisor: TestbedHost, vm: TestVm): Promise<SshEndpoint | undefined> {
  const { stdout } = await hypervisor.host.run(["ip", "-json", "neigh", "show"], { timeoutMs: 5_000 });
  const macs = vm.config.nets.map(({ mac }) => mac);
  for (const [address, mac] of parseNeighbours(stdout)) {
    if (!macs.includes(mac) || address.includes(":")) continue;
    const key = await presentedHostKey(hypervisor.host, address);
    if (key) return { address, key };
  }
  return undefined;
}

/** Runs commands in a VM through its guest agent, without address or password. Input may be up to 1 MiB. */
export function agentTransport(name: string, vmid: number, carrier: Writer): Writer {
  const run: Writer["run"] = async (argv, options = {}) => {
    const timeoutMs = options.timeoutMs ?? 60_000;
    const result = await carrier.run(
      [
        "qm",
        "guest",
        "exec",
        String(vmid),
        "--timeout",
        String(Math.ceil(timeoutMs / 1000)),
        ...((options.inputBytes ?? options.input) === undefined ? [] : ["--pass-stdin", "1"]),
        "--",
        // The agent gives a command no environment, not even a PATH that could be relied on.
        ...["env", "LC_ALL=C", "HOME=/root", PATH],
        ...inAscii(argv),
      ],
      { ...options, timeoutMs: timeoutMs + 10_000 },
    );
    const answer = execJson.safeParse(parseJson(result.stdout)).data;
    const base = { argv, durationMs: result.durationMs };
    if (result.exitCode !== 0 || answer === undefined) {
      return { ...base, exitCode: null, stdout: "", stderr: result.stderr, timedOut: result.timedOut };
    }
    return {
      ...base,
      // qm exits with 0 whatever the command's own status is (docs/dev/facts/proxmox.md#virtual-machines).
      exitCode: answer.exited ? (answer.exitcode ?? null) : null,
      stdout: answer["out-data"] ?? "",
      stderr: answer["err-data"] ?? "",
      timedOut: !answer.exited,
    };
  };
  return { name, run, ...filesByCommand(name, run, `qm guest exec ${vmid} --`) };
}

const PATH = "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/** The dot keeps the shell from removing an argument's trailing newlines. */
const UNESCAPE = `for arg; do shift; arg=$(printf %b. "$arg"); set -- "$@" "\${arg%.}"; done; exec "$@"`;

/** qm garbles other characters (docs/dev/facts/proxmox.md#virtual-machines), so their bytes travel as octal escapes. */
function inAscii(argv: readonly string[]): readonly string[] {
  if (!/\P{ASCII}/u.test(argv.join(""))) return argv;
  const octal = (char: string) => [...Buffer.from(char)].map((byte) => `\\0${byte.toString(8)}`).join("");
  return ["sh", "-c", UNESCAPE, "sh", ...argv.map((arg) => arg.replace(/\\|\P{ASCII}/gu, octal))];
}

/** qm prints each byte of the output as a character of its own (docs/dev/facts/proxmox.md#virtual-machines). */
const outputJson = z.string().transform((bytes) => textOf(Buffer.from(bytes, "latin1")));

const execJson = z.object({
  exited: z.union([z.boolean(), z.number()]).nullish().transform(Boolean),
  exitcode: z.number().nullish(),
  "out-data": outputJson.nullish(),
  "err-data": outputJson.nullish(),
});

/** The public key with which a host's root logs in, or undefined if it has none. */
export async function publicRootKey(reader: Reader): Promise<string | undefined> {
  for (const type of ["ed25519", "ecdsa", "rsa"]) {
    const text = await reader.text(`/root/.ssh/id_${type}.pub`);
    if (text?.trim()) return text.trim();
  }
  return undefined;
}

/** Like `publicRootKey`, for the host that has to log in to the test VMs. Throws E_TESTBED_KEY if it has no key. */
export async function rootKey(reader: Reader): Promise<string> {
  const key = await publicRootKey(reader);
  if (key !== undefined) return key;
  throw new UserError(
    "E_TESTBED_KEY",
    "root on this host has no SSH key with which to log in to the test VMs",
    {
      likely: "/root/.ssh/id_rsa, which Proxmox VE creates during installation, was removed",
      fix: "on this host, run: ssh-keygen -t ed25519 -N '' -f /root/.ssh/id_ed25519",
    },
  );
}
