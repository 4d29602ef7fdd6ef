import { probesFor } from "../../src/cluster/inspection/node-probes.ts";

export type Words = readonly [string, ...string[]];

/** What tailmox asks Proxmox and corosync on a host of this name, in every state. */
export function questions(node: string): Words[] {
  const facts = Object.values(probesFor(node, [], false)).map(({ argv }): Words => argv);
  return [
    ...facts.filter(([program]) => PROGRAMS.includes(program)),
    ["corosync-cmapctl", "-g", "totem.config_version"],
    ["corosync-cmapctl", "quorum.device."],
    ["corosync-cmapctl", "runtime."],
    ["corosync-quorumtool", "-s"],
    ["dpkg-query", "-W", "libknet1*"],
    ["ha-manager", "status"],
    ["journalctl", "--no-pager", "-b", "-o", "cat", "-u", "pve-cluster", "-n", "200"],
    ["pvecm", "nodes"],
    ["pvecm", "status"],
    ["pvesm", "status"],
    ["pvesr", "status"],
    ["pveversion"],
    ["qm", "list"],
    get("/cluster/resources", "--type", "vm"),
    get(`/nodes/${node}/qemu`),
    get(`/nodes/${node}/status`),
    get(`/nodes/${node}/storage`),
    get(`/nodes/${node}/storage/local/content`),
    get(`/nodes/${node}/tasks`, "--source", "active"),
    get(`/nodes/${node}/version`),
    get("/version"),
  ];
}

/** Of the probes, those whose answers are Proxmox's; addresses and the tailnet are the lab's own. */
const PROGRAMS = [
  "corosync-cmapctl",
  "corosync-cpgtool",
  "corosync-quorumtool",
  "dpkg-query",
  "journalctl",
  "systemctl",
];

export function guestQuestions(node: string, vmid: number): Words[] {
  const vm = `/nodes/${node}/qemu/${vmid}`;
  return [
    get(`${vm}/config`),
    get(`${vm}/feature`, "--feature", "clone"),
    get(`${vm}/snapshot`),
    get(`${vm}/status/current`),
  ];
}

export function get(path: string, ...params: readonly string[]): Words {
  return ["pvesh", "get", path, ...params, "--output-format", "json"];
}
