import { expect, test } from "bun:test";
import { isFirewallOn } from "../../../../src/membership/import/firewall-settings.ts";
import {
  editSections,
  parseSections,
  putSections,
  withSetting,
} from "../../../../src/pve/files/section-file.ts";

const TEXT = `# Storages of both houses
dir: local
\tpath /var/lib/vz
# The box under the stairs:
\tserver 192.168.1.6
  # mind the slash
  share  pve

nfs: nas
\texport /tank
\tserver 192.168.1.7`;

test("comments end no section, wherever they stand; an empty line does", () => {
  expect(parseSections(TEXT)).toEqual([
    {
      type: "dir",
      id: "local",
      settings: [
        ["path", "/var/lib/vz"],
        ["server", "192.168.1.6"],
        ["share", "pve"],
      ],
    },
    {
      type: "nfs",
      id: "nas",
      settings: [
        ["export", "/tank"],
        ["server", "192.168.1.7"],
      ],
    },
  ]);
  expect(parseSections("dir: a\n\tpath /a\n\n\tcontent iso\n")[0]?.settings).toEqual([["path", "/a"]]);
});

test("a change leaves all other lines as they are, comments within the section, too", () => {
  const moved = editSections(TEXT, ({ id }) =>
    id === "local" ? { server: "10.0.0.6", path: null, nodes: "pve1" } : {},
  );
  expect(moved).toBe(
    TEXT.replace("192.168.1.6", "10.0.0.6")
      .replace("\tpath /var/lib/vz\n", "")
      .replace("  share  pve\n", "  share  pve\n\tnodes pve1\n"),
  );
  const [, nas] = parseSections(TEXT);
  if (!nas) throw new Error("no nas");
  expect(putSections(TEXT, [withSetting(nas, "content", "backup")])).toBe(`${TEXT}\n\tcontent backup\n`);
  expect(editSections(TEXT, () => ({}))).toBe(TEXT);
});

test("a setting that is there several times loses only the one that is taken out", () => {
  const text = "gpu\n\tmap node=pve1,path=a\n\t# second\n\tmap node=pve2,path=b\n";
  const [gpu] = parseSections(text);
  if (!gpu) throw new Error("no gpu");
  expect(putSections(text, [{ ...gpu, settings: gpu.settings.slice(1) }])).toContain(
    "gpu\n\tmap node=pve2,path=b\n",
  );
});

test.each([
  ["[OPTIONS]\nEnable: 1\n", true],
  ["[options]\n\nenable: 1 # since May\n", true],
  ["[OPTIONS]\nenable: 0\n", false],
  ["[OPTIONS]\npolicy_in: ACCEPT\n[RULES]\nenable: 1\n", false],
])("the firewall's switch is read in any letter case: %j", (text, isOn) =>
  expect(isFirewallOn(text)).toBe(isOn),
);
