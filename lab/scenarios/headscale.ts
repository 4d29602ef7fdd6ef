import type { ScenarioInput } from "../scenario.ts";
import demo from "./demo.ts";

export default {
  ...demo,
  name: "headscale",
  summary: "the demo's hosts with Headscale, which has no HTTPS certificates",
  tailnet: "headscale",
} satisfies ScenarioInput;
