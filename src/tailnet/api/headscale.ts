import { z } from "zod";
import { UserError } from "../../errors.ts";
import { clock } from "../../host/clock.ts";
import { line, parseJson } from "../../host/json.ts";
import { type Api, formatRefusal, withJson } from "./http.ts";
import type { ControlPlane, Device } from "./server.ts";

export interface HeadscaleVersion {
  /** Such as "0.29". It is undefined before 0.27, and for a build without a version. */
  readonly release: string | undefined;
  readonly hasGrants: boolean;
}

/** A release that does not know the parameter would expire the key at once, so only tested ones get the request. */
const NEVER_EXPIRES = new Map([
  ["0.28", "expiry=0001-01-01T00:00:00Z"],
  ["0.29", "disableExpiry=true"],
]);

/**
 * Implements the control plane with Headscale's API v1 of 0.28 and later. Sources: docs/dev/facts/tailscale.md#headscale,
 * and Headscale's API definition.
 */
export function headscaleControl(api: Api, { release, hasGrants }: HeadscaleVersion): ControlPlane {
  const scope = "a Headscale API key (headscale apikeys create)";
  const read = async () => {
    const answer = await api.request({
      method: "GET",
      path: "/api/v1/policy",
      scope,
      expect: [400, 404, 500],
    });
    const parsed = policyJson.safeParse(parseJson(answer.text));
    if (answer.status === 200 && parsed.success)
      return { text: parsed.data.policy, version: parsed.data.policy };
    throw new UserError("E_API_NOT_FOUND", "Headscale has no policy that can be read through its API", {
      likely: `${formatRefusal(answer.text)}; without a policy, Headscale allows all traffic`,
      fix: "on the Headscale server, run headscale policy get. Only if there is no policy, set policy.mode to database in its config.yaml, restart Headscale, and run: echo '{}' > policy.json; headscale policy set -f policy.json. That still allows all traffic. Then run this command again",
    });
  };
  return {
    kind: "headscale",
    url: api.url,
    hasGrants,
    isOauth: false,
    policy: read,
    policyObjection: async () => undefined,
    async validatePolicy(text) {
      const path = "/api/v1/policy/check";
      const answer = await api.request({
        ...withJson("POST", { policy: text }),
        path,
        scope,
        expect: [400, 404, 500],
      });
      if (answer.status === 404) return undefined;
      if (answer.status !== 200) throw policyRefused(answer.text);
      return [];
    },
    async writePolicy(text, { version }) {
      // Headscale has no If-Match. Reading again makes it unlikely, but not impossible, that another change is
      // overwritten.
      if ((await read()).version !== version) return false;
      const request = { ...withJson("PUT", { policy: text }), path: "/api/v1/policy", scope };
      const answer = await api.request({ ...request, expect: [400, 500] });
      if (answer.status !== 200) throw policyRefused(answer.text);
      return true;
    },
    async createKey({ tag, seconds, reusable }) {
      if (release === "0.27") {
        throw new UserError("E_NO_SUCH_FEATURE", "tailmox cannot create an auth key on Headscale 0.27", {
          likely: "before 0.28, every key needs a user",
          fix: "update Headscale to 0.28 or later",
        });
      }
      const expiration = new Date(clock.now() + seconds * 1_000).toISOString();
      const body = { reusable, ephemeral: false, expiration, aclTags: [tag] };
      const path = "/api/v1/preauthkey";
      const { preAuthKey } = await api.json(keyJson, { ...withJson("POST", body), path, scope });
      return { id: String(preAuthKey.id), key: preAuthKey.key, expires: preAuthKey.expiration ?? expiration };
    },
    async revokeKey(id) {
      await api.request({ ...withJson("POST", { id }), path: "/api/v1/preauthkey/expire", scope });
    },
    async devices() {
      const { nodes } = await api.json(nodesJson, { method: "GET", path: "/api/v1/node", scope });
      return nodes.map(deviceOf);
    },
    async routes() {
      const { nodes } = await api.json(nodesJson, { method: "GET", path: "/api/v1/node", scope });
      return nodes.flatMap((node) =>
        (node.availableRoutes ?? []).map((route) => ({
          device: deviceOf(node).name,
          tags: node.tags,
          route,
          isApproved: node.approvedRoutes?.includes(route) ?? false,
        })),
      );
    },
    async setTags(id, tags) {
      const path = `/api/v1/node/${encodeURIComponent(id)}/tags`;
      await api.request({ ...withJson("POST", { tags }), path, scope });
    },
    async disableKeyExpiry(id) {
      const query = NEVER_EXPIRES.get(release ?? "");
      if (query === undefined) {
        throw new UserError(
          "E_NO_SUCH_FEATURE",
          "tailmox cannot disable key expiry on this version of Headscale",
          {
            likely: "it knows that request only for 0.28 and 0.29",
            fix: "disable it on the Headscale server",
          },
        );
      }
      await api.request({
        method: "POST",
        path: `/api/v1/node/${encodeURIComponent(id)}/expire?${query}`,
        scope,
      });
    },
    async deleteDevice(id) {
      const path = `/api/v1/node/${encodeURIComponent(id)}`;
      await api.request({ method: "DELETE", path, scope, expect: [404] });
    },
    service: async () => noServices(),
    serviceHosts: async () => noServices(),
    putService: async () => noServices(),
    deleteService: async () => noServices(),
  };
}

function noServices(): never {
  throw new UserError("E_NO_SUCH_FEATURE", "Headscale does not support Tailscale Services", {
    likely: "a Service (one name for the web interface of all nodes) needs Tailscale's hosted control server",
    fix: "open the web interface by each node's own name",
  });
}

function policyRefused(text: string): UserError {
  if (text.includes("update is disabled")) {
    // Changing the mode is not advised, because Headscale would allow all traffic until the policy is loaded again.
    return new UserError(
      "E_POLICY_REFUSED",
      "Headscale keeps its policy in a file, which its API cannot write",
      {
        likely: "policy.mode is file in its config.yaml, which is the default",
        fix: "nothing was written. Edit the file that policy.path names, restart Headscale, and run this command again. tailmox tailnet policy print FILE --for headscale adds the rules to a copy of that file, and tailmox setup without credentials shows what to paste",
      },
    );
  }
  return new UserError("E_POLICY_REFUSED", "Headscale rejected the policy", {
    likely: formatRefusal(text) || "it gave no reason",
    fix: "nothing was written; look for the error with tailmox tailnet policy check --remote",
  });
}

const policyJson = z.object({ policy: z.string() });

const keyJson = z.object({
  preAuthKey: z.object({
    id: z.union([z.string(), z.number()]),
    key: z.string().min(1),
    expiration: z.string().nullish(),
  }),
});

const nodeJson = z.object({
  id: z.union([z.string(), z.number()]),
  name: line.default(""),
  givenName: line.default(""),
  ipAddresses: z.array(z.string()).default([]),
  tags: z.array(z.string()).default([]),
  online: z.boolean().default(false),
  lastSeen: z.string().nullish(),
  createdAt: z.string().nullish(),
  expiry: z.string().nullish(),
  availableRoutes: z.array(line).nullish(),
  approvedRoutes: z.array(line).nullish(),
});

const nodesJson = z.object({ nodes: z.array(nodeJson).default([]) });

/** Headscale does not report a client's version. */
function deviceOf(node: z.infer<typeof nodeJson>): Device {
  return {
    id: String(node.id),
    hostname: node.name,
    name: node.givenName || node.name,
    addresses: node.ipAddresses,
    tags: node.tags,
    version: "",
    online: node.online,
    lastSeen: node.lastSeen ?? undefined,
    created: node.createdAt ?? "",
    keyExpires: node.expiry && !node.expiry.startsWith("0001-") ? node.expiry : undefined,
    authorized: true,
    external: false,
  };
}
