import { expect, test } from "bun:test";
import { openGate } from "../../../../src/host/gate.ts";
import { openHost } from "../../../../src/host/host.ts";
import { noJournal } from "../../../../src/host/log.ts";
import { forgetRights } from "../../../../src/membership/remove/forget-rights.ts";
import type { Parting } from "../../../../src/membership/shared-steps.ts";
import { fakeHost } from "../../fake-host.ts";

/** pve3 goes with 300; 301, which was there, lives on pve1 now. */
const PARTING: Parting = {
  ...{ node: "pve3", gone: new Set(["300"]), homes: new Map([["301", "pve1"]]) },
  outOfHa: new Set(["300", "301"]),
};
const USERS = `user:bob@pve:1:0::::::
pool:shop:All of it:100,300,301:local,own3:
acl:1:/vms/300:bob@pve:PVEVMAdmin:
acl:1:/vms/301:bob@pve:PVEVMAdmin:
acl:1:/storage/own3:bob@pve:PVEDatastoreUser:
acl:1:/nodes/pve3:bob@pve:PVEAuditor:
acl:1:/pool/shop:bob@pve:PVEVMUser:
`;

test("nobody inherits what a guest, a host or a storage had by its number or name", async () => {
  const fake = fakeHost(
    {
      "/etc/pve/user.cfg": USERS,
      "/etc/pve/storage.cfg": "dir: local\n\npbs: own3\n\tnodes pve3\n\npbs: vault\n\tnodes pve1,pve3\n\n",
      "/etc/pve/firewall/300.fw": "[RULES]\n",
      "/etc/pve/firewall/301.fw": "[RULES]\n",
      "/etc/pve/firewall/cluster.fw": "[OPTIONS]\n",
      "/etc/pve/priv/storage/own3.pw": "secret",
      "/etc/pve/priv/storage/vault.pw": "secret",
    },
    {},
    (line, files) => {
      if (line.startsWith("rm ")) files.delete(line.split(" ").at(-1) ?? "");
      return undefined;
    },
  );
  const host = openHost(fake.transport, openGate(noJournal), noJournal);
  const [step, ...others] = await forgetRights(host, PARTING);
  expect(others).toEqual([]);
  expect(step?.title).toBe(
    "remove settings that a new guest or storage with the same ID would inherit: membership in pools shop; permissions on /vms/300, " +
      "/storage/own3, /nodes/pve3; firewall/300.fw, priv/storage/own3.pw",
  );
  await step?.do(host, () => undefined);
  expect(await host.text("/etc/pve/user.cfg")).toBe(`user:bob@pve:1:0::::::
pool:shop:All of it:100,301:local:
acl:1:/vms/301:bob@pve:PVEVMAdmin:
acl:1:/pool/shop:bob@pve:PVEVMUser:
`);
  expect(await host.list("/etc/pve/firewall")).toEqual(["301.fw", "cluster.fw"]);
  expect(await host.list("/etc/pve/priv/storage")).toEqual(["vault.pw"]);
  expect(await step?.check?.(host)).toBe(true);
  expect(await forgetRights(host, PARTING)).toEqual([]);
});
