import type { ScenarioInput } from "../scenario.ts";

export default {
  name: "lvm",
  summary: "two default installations with real LVM-thin",
  tailnet: "headscale",
  sites: [{ name: "home" }, { name: "parents" }],
  hosts: [
    { name: "pve1", site: "home", release: "pve9", tailscale: true, lvm: true },
    { name: "pve2", site: "parents", release: "pve8", tailscale: true, lvm: true },
  ],
} satisfies ScenarioInput;
