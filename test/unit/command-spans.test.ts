import { expect, test } from "bun:test";
import { wrap } from "../../src/format.ts";
import { COMMANDS } from "../../src/program.ts";

/** Wraps so narrowly that every possible break is made. */
function pieces(text: string): string[] {
  return wrap(text, "", "", 1);
}

test.each([
  "tailmox failover pve1 --accept-risk node-is-off",
  "tailmox monitor on --after 5m",
  "ssh -o PubkeyAuthentication=no root@100.64.0.3",
  "qm set 100 --description 'for the office, and at home' --onboot 1",
  "echo 'options kvm-intel nested=1' > /etc/modprobe.d/kvm.conf",
  "ha-manager rules add node-affinity guest-100 --resources vm:100 --nodes pve1,pve2 --strict 1",
])("%s stays on one line, and the sentence around it does not", (command) => {
  expect(pieces(`first run: ${command}`)).toEqual(["first", "run:", command]);
  expect(pieces(`run ${command} on that node`)).toEqual(["run", command, "on", "that", "node"]);
  expect(pieces(`${command}. Wait there`)).toEqual([`${command}.`, "Wait", "there"]);
  expect(pieces(`${command} (guests stop)`)).toEqual([command, "(guests", "stop)"]);
});

test("a line may end where the shell reads on, or starts the next command", () => {
  expect(pieces("cp old new && install b c; systemctl restart corosync")).toEqual([
    "cp old new &&",
    "install b c;",
    "systemctl restart corosync",
  ]);
});

test.each(["tailmox retries every minute", "ssh to the node's address", "zfs 'never closed at all"])(
  "prose is wrapped at every space: %s",
  (text) => expect(pieces(text)).toEqual(text.split(" ")),
);

test("every command of tailmox is recognized", () => {
  const lines = Object.values(COMMANDS).flatMap((group) => group.map(({ name }) => `tailmox ${name} --json`));
  expect(lines.flatMap(pieces)).toEqual(lines);
});

test("a command that is longer than a line gets a line of its own", () => {
  const command = `zfs rename tank/${"a".repeat(40)} tank/${"b".repeat(40)}`;
  expect(wrap(`set it aside: ${command}, then retry`, "Fix: ", "     ")).toEqual([
    "Fix: set it aside:",
    `     ${command},`,
    "     then retry",
  ]);
});
