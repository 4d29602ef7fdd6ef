import { expect, test } from "bun:test";
import { once } from "node:events";
import { connect } from "node:net";
import { runScript } from "./sandbox.ts";

test.each([
  ["https://headscale.example:8443/path", ["getent ahosts -- headscale.example"]],
  ["https://controlplane.tailscale.com", []],
  ["", []],
])("control-addresses.sh looks up only a self-hosted server (%s)", (url, lookups) => {
  const programs = { tailscale: `echo '  "ControlURL": "${url}",'`, getent: "" };
  expect(runScript("host/scripts/control-addresses.sh", [], { programs }).calls.slice(1)).toEqual(lookups);
});

test("list-reboot-reasons.sh names the kernels since the boot, and the packages that ask for one", () => {
  const reasons = (uptime: number, more = {}) =>
    runScript("host/scripts/list-reboot-reasons.sh", [], {
      files: { "boot/vmlinuz-6.17": "", "boot/initrd.img-6.17": "", ...more },
      programs: { date: `echo ${Math.floor(Date.now() / 1000) + 3_600}`, ps: `echo ${uptime}` },
    }).stdout;
  expect([reasons(7_200), reasons(60)]).toEqual(["vmlinuz-6.17\n", ""]);
  expect(reasons(60, { "run/reboot-required": "" })).toBe("a package\n");
  expect(reasons(60, { "run/reboot-required": "", "run/reboot-required.pkgs": "dbus\n" })).toBe("dbus\n");
});

test("read-pve.pl reads files and directories, and does not take an unmounted /etc/pve for an empty one", () => {
  const read = (files: Record<string, string>) =>
    runScript("host/scripts/read-pve.pl", ["/etc/pve", "user.cfg", "absent", "ha/"], { files });
  expect(read({ "etc/pve/.members": "", "etc/pve/user.cfg": "a\n", "etc/pve/ha/rules": "" }).stdout).toBe(
    "610a user.cfg\n ha/rules\n",
  );
  expect(read({})).toMatchObject({ stdout: "", stderr: "/etc/pve is not there\n" });
});

test("add-vlan-bridge.pl passes the bridge and the tag to Proxmox, and fails with it", () => {
  const files = { "perl/PVE/Network.pm": 'sub PVE::Network::activate_bridge_vlan { die "@_\\n" } 1;' };
  const { status, stderr } = runScript("guest-network/kernel/add-vlan-bridge.pl", ["vmbr0", "7"], { files });
  expect([status === 0, stderr]).toEqual([false, "vmbr0 7\n"]);
});

test("try-ports.pl and try-connect.pl tell an open port from a closed one", async () => {
  const address = "127.0.0.1";
  const server = Bun.listen({ hostname: address, port: 0, socket: { data: () => undefined } });
  // The port of this connection belongs to the test as well, and nothing listens on it.
  const client = connect(server.port, address);
  try {
    await once(client, "connect");
    const ports = [server.port, client.localPort].map(String);
    const { stdout } = runScript("host/scripts/try-ports.pl", ["20", address, ...ports]);
    expect(stdout.trim().split("\n").sort()).toEqual([`${ports[0]} open`, `${ports[1]} refused`].sort());
    const connects = (port: string) => runScript("host/scripts/try-connect.pl", [address, port]).status === 0;
    expect(ports.map(connects)).toEqual([true, false]);
  } finally {
    client.destroy();
    server.stop(true);
  }
});

test("udp-echo.pl leaves corosync's ports alone, and obeys only the host that asked", () => {
  const packets = [
    '9 "kind":"echo" foreign',
    '9 "kind":"bye"',
    '2 "kind":"echo"',
    '2 "kind":"bye"',
    '2 "kind":"echo" late',
  ];
  const { stdout } = runScript("host/scripts/udp-echo.pl", ["192.0.2.1", "192.0.2.2", "30"], {
    files: {
      "etc/corosync/corosync.conf": "  ring0_addr: a\n  ring2_addr: b\n",
      // These sockets receive the lines of the input, and print what they send.
      "perl/IO/Socket/INET.pm": `use Socket; package IO::Socket::INET; sub new { bless {} } sub send { print $_[1] }
        sub recv { (my $from, $_[1]) = split " ", <STDIN>, 2; Socket::pack_sockaddr_in(1, pack "C4", 192, 0, 2, $from) } 1;`,
      "perl/IO/Select.pm": `package IO::Select; sub new { bless [] } sub add { $_[0][0] = $_[1] } sub count { 1 }
        sub can_read { eof STDIN ? () : $_[0][0] } 1;`,
    },
    input: `${packets.join("\n")}\n`,
  });
  expect(stdout).toBe('5406\n5408\n5409\n5410\n5411\n5412\n"kind":"echoed"\n');
});

test("ask-arp.pl asks for each address in the VLAN, and reports only the answers to its questions", () => {
  // This socket receives the lines of the input, and prints what it sends. The kernel's filter is tested in the lab.
  const prelude = `BEGIN {
    *{"CORE::GLOBAL::$_"} = sub { 1 } for qw(socket ioctl setsockopt bind);
    *CORE::GLOBAL::send = sub { print STDERR unpack("H92", $_[1]), "\\n" };
    *CORE::GLOBAL::recv = sub { $_[1] = pack "H84", <STDIN> // return undef };
  }`;
  const reply = (address: string) => `${"00".repeat(20)}0002020000000009${address}${"00".repeat(10)}\n`;
  const request = (address: string) =>
    `ffffffffffff 020000000001 81000007 0806 000108000604 0001 020000000001 00000000 020000000002 ${address}\n`;
  const question = "mock0,7,02:00:00:00:00:01,0.0.0.0,ff:ff:ff:ff:ff:ff,02:00:00:00:00:02,192.0.2.1+2";
  const input = ["c0000202", "c0000203"].map(reply).join("");
  expect(runScript("host/scripts/ask-arp.pl", ["20", question], { prelude, input })).toMatchObject({
    stdout: "0 answer 192.0.2.2 02:00:00:00:00:09\n0 sent\n",
    stderr: ["c0000201", "c0000202"].map(request).join("").replaceAll(" ", ""),
  });
});
