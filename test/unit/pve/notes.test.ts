import { expect, test } from "bun:test";
import {
  dashboardNote,
  dashboardNotes,
  withDashboardNotes,
  withoutDashboardNotes,
} from "../../../src/pve/notes.ts";

const NOTES = new Map([
  ["pve1", dashboardNote("pve1", "https://pve1.example.ts.net:8017")],
  ["pve2", dashboardNote("pve2", "http://100.64.0.2:8016")],
]);

test.each([
  "",
  "keyboard: de",
  "#Backups%3A ask Sam\r\n#- [pve1](mine)\r\n\r\nkeyboard: de\r\n",
  "#<!-- tailmox begin, without an end\nkeyboard: de\n",
])("the block comes and goes without a change to %j", (text) => {
  const added = withDashboardNotes(text, NOTES);
  expect(dashboardNotes(text)).toBeUndefined();
  expect(added).toEndWith(text);
  expect(dashboardNotes(added)).toEqual(NOTES);
  expect(withoutDashboardNotes(added)).toBe(text);
});

test("the block is recognized after the owner has moved it, and Proxmox has escaped its colons", () => {
  const saved = `#Mine\n${withDashboardNotes("", NOTES).replaceAll(":", "%3A")}#More\n\nkeyboard: de\n`;
  expect(dashboardNotes(saved)).toEqual(NOTES);
  expect(withoutDashboardNotes(saved)).toBe("#Mine\n#More\n\nkeyboard: de\n");
});

test("the owner's text stays if the block's last line was deleted, and a new block was added", () => {
  const damaged = `${withDashboardNotes("", NOTES).replace(/#<!-- tailmox end.*\n/, "")}#Mine\n`;
  expect(withoutDashboardNotes(withDashboardNotes(damaged, NOTES))).toBe(damaged);
});

test("what the owner has written inside the block stays", () => {
  const edited = withDashboardNotes("", NOTES).replace("#<!-- tailmox end", "#Mine\n$&");
  expect(withoutDashboardNotes(edited)).toBe("#Mine\n");
  expect(withDashboardNotes(edited, NOTES)).toEndWith("end -->\n#Mine\n");
});
