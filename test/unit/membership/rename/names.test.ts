import { expect, test } from "bun:test";
import { renameInHosts } from "../../../../src/cluster/hosts-file.ts";
import { parsePasswords } from "../../../../src/links/discovery/passwords.ts";
import { resolveHostname, underNewName } from "../../../../src/membership/up/new-name.ts";
import type { Decision } from "../../../../src/membership/up/rules.ts";
import type { UpContext } from "../../../../src/membership/up/types.ts";
import { PVE_REFERENCES } from "../../../../src/pve/node-references.ts";
import { OPTIONS } from "../up/options.ts";

const rename = { from: "pve", to: "pve2" };

test.each([
  ["storage.cfg", "lvmthin: pve\n\tvgname pve\n\tnodes pve-b,NAME,pve1\n"],
  ["jobs.cfg", "vzdump: a\n\tcomment node pve\n\tnode NAME\n\tstorage pve\n"],
  ["vzdump.cron", "0 2 * * 6 root vzdump --storage pve --node NAME --all 1\n"],
  [
    "user.cfg",
    "user:a@pve:1:0::::::\nacl:1:/nodes/NAME:a@pve:PVEAuditor:\nacl:1:/storage/pve:a@pve:NoAccess:\n",
  ],
  ["notifications.cfg", "matcher: pve\n\tmatch-field exact:hostname=NAME\n"],
  ["mapping/pci.cfg", "gpu\n\tmap id=10de:1c82,node=NAME,path=0000:01:00\n"],
  ["mapping/directory.cfg", "pve\n\tmap node=NAME,path=/mnt/pve/a\n"],
  ["sdn/zones.cfg", "evpn: a\n\tipam pve\n\texitnodes NAME\n\texitnodes-primary NAME\n\tnodes NAME\n"],
  [
    "sdn/.running-config",
    '{"zones":{"ids":{"a":{"ipam":"pve","nodes":{"NAME":1},"exitnodes-primary":"NAME"}}}}',
  ],
])("in %s, only the node's name changes", (file, text) => {
  const edit = PVE_REFERENCES.get(`/etc/pve/${file}`);
  expect(edit?.(text.replaceAll("NAME", "pve"), rename)).toBe(text.replaceAll("NAME", "pve2"));
});

test.each([
  "10.0.0.2 NAME.lan NAME pvelocalhost\r\n10.0.0.3 pve.example.com\r\n",
  "127.0.1.1 NAME\n10.0.0.2 NAME.example.com NAME\nfd00::2 NAME",
  "10.0.0.2 pve2\n100.64.0.1 pve\n",
])("in the hosts file %j, only this host is renamed", (text) => {
  const both = renameInHosts(text.replaceAll("NAME", "pve"), rename, { keepsOld: true });
  expect(renameInHosts(both, rename)).toBe(text.replaceAll("NAME", "pve2"));
});

test.each([
  [["pve-1"], "100.64.0.1", "secret"],
  [["pve-1", "pve"], "pve", undefined],
  [["pve-1", "pve-2"], "pve", undefined],
  [["proxmox"], "100.64.0.1", "secret"],
  [["proxmox", "other"], "pve", undefined],
  [["proxmox", "pve"], "pve", undefined],
  [["proxmox", "untagged"], "pve", undefined],
  [["untagged"], "pve", undefined],
])("among the devices %j with the hostname pve, --join pve means %s", async (names, join, password) => {
  const peers = names.map((name, index) => ({
    name,
    hostName: "pve",
    address: `100.64.0.${index + 1}`,
    tags: name === "untagged" ? [] : [OPTIONS.tag],
  }));
  const options = { ...OPTIONS, join: "pve", passwords: parsePasswords("secret", "pve") };
  const bystander = { name: "nas", address: "100.64.0.9", tags: [OPTIONS.tag] };
  const context = {
    options,
    tailnet: { status: { peers: [...peers, bystander] } },
    ui: { progress: { note() {} } },
  };
  const resolved = await resolveHostname(context as unknown as UpContext);
  expect([resolved.join, peers.map(resolved.passwords.of)[0]]).toEqual([join, password]);
});

test("no other name is proposed if the namesake is offline, or if this host has a cluster of its own", async () => {
  const own = { node: { name: "pve" }, membership: { kind: "member" } };
  const context = { own, options: OPTIONS } as unknown as UpContext;
  const against = (online: boolean) => {
    const refusal = { why: "name taken", listed: { online }, cluster: { name: "home" } };
    return underNewName(context, [], { kind: "refused", refusal } as unknown as Decision);
  };
  expect(await against(false)).toBe(context);
  await expect(against(true)).rejects.toMatchObject({ code: "E_NAME_TAKEN" });
});
