import { expect, test } from "bun:test";
import { untilReady } from "../hosts.ts";
import type { ClusterStory } from "./fixture.ts";

/** The cluster of one. */
export function clusterOfOne({ pve1 }: ClusterStory): void {
  test("pvecm create makes a key that only root can read", async () => {
    const { stderr, exitCode } = await pve1.run([
      ...(["pvecm", "create", "tailmox", "--link0", `address=${pve1.address}`, "--nodeid", "10"] as const),
    ]);
    expect({ exitCode, stderr }).toEqual({ exitCode: 0, stderr: "" });
    expect((await pve1.sh("stat -c '%a %s' /etc/corosync/authkey")).stdout).toBe("400 256\n");
  });

  test("right after it the programs find pmxcfs refusing for a while", async () => {
    const text =
      [1, 2, 3].map((n) => `ipcc_send_rec[${n}] failed: Connection refused\n`).join("") +
      "Unable to load access control list: Connection refused\n";
    const commands = ["pvesh get /version", "pvecm status", "pvecm nodes", "pvenode task list"];
    for (const answer of await Promise.all(commands.map((command) => pve1.sh(command)))) {
      expect(answer).toMatchObject({ exitCode: 111, stdout: "", stderr: text });
    }
  });

  test("/etc/pve stays read-only for some seconds after corosync has quorum", async () => {
    const quorate = "until corosync-quorumtool -s | grep -q '^Quorate: *Yes'; do sleep 0.1; done";
    expect((await pve1.sh(`${quorate}; stat -c %A /etc/pve/local`)).stdout).toBe("lr-xr-xr-x\n");
    await untilReady(pve1);
  });
}
