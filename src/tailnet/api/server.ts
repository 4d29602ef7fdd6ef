import type { SubnetRoute } from "../policy/subnet-routers.ts";
import type { Dialect } from "../policy/text.ts";

/** The operations that tailmox needs from a tailnet's control server. An unsupported one throws E_NO_SUCH_FEATURE. */
export interface ControlPlane {
  readonly kind: Dialect;
  readonly url: string;
  /** Whether the server is known to accept `grants` and `nodeAttrs`. */
  readonly hasGrants: boolean;
  readonly isOauth: boolean;
  policy(): Promise<StoredPolicy>;
  /**
   * Returns why the policy must not be written through the API, or undefined if it may
   * (docs/dev/facts/tailscale.md#policy-by-api).
   */
  policyObjection(text: string): Promise<string | undefined>;
  /**
   * Returns the server's warnings, or undefined if it checks a policy only when that is written. It changes nothing.
   * Throws E_POLICY_REFUSED with the server's message.
   */
  validatePolicy(text: string): Promise<readonly string[] | undefined>;
  /** Returns false, and writes nothing, if someone else has changed the policy first. Throws E_POLICY_REFUSED. */
  writePolicy(text: string, replacing: StoredPolicy): Promise<boolean>;
  createKey(wanted: KeyWanted): Promise<NewKey>;
  revokeKey(id: string): Promise<void>;
  devices(): Promise<readonly Device[]>;
  /** Returns every route that a device advertises, whether it is approved or not. */
  routes(): Promise<readonly SubnetRoute[]>;
  /** Replaces all tags of a device. */
  setTags(id: string, tags: readonly string[]): Promise<void>;
  disableKeyExpiry(id: string): Promise<void>;
  /** A device that no longer exists counts as deleted. */
  deleteDevice(id: string): Promise<void>;
  service(name: string): Promise<Service | undefined>;
  /** Returns the hosts that advertise the Service, with the state of each. */
  serviceHosts(name: string): Promise<readonly ServiceHost[]>;
  putService(service: Service): Promise<void>;
  deleteService(name: string): Promise<void>;
}

export interface StoredPolicy {
  readonly text: string;
  /** A write succeeds only while the server still has this version. */
  readonly version: string;
}

interface KeyWanted {
  readonly tag: string;
  readonly seconds: number;
  readonly reusable: boolean;
  readonly description: string;
}

interface NewKey {
  readonly id: string;
  readonly key: string;
  /** A time in RFC 3339 format. */
  readonly expires: string;
}

export interface Device {
  readonly id: string;
  /** The hostname that its operating system reports, which need not be unique. */
  readonly hostname: string;
  /** The first label of its DNS name, which is unique in the tailnet. */
  readonly name: string;
  /** Its full DNS name. Headscale's API does not report it. */
  readonly dnsName?: string;
  readonly addresses: readonly string[];
  readonly tags: readonly string[];
  readonly version: string;
  readonly online: boolean;
  /** A time in RFC 3339 format. It is undefined if the device is online or was never seen. */
  readonly lastSeen: string | undefined;
  readonly created: string;
  /** A time in RFC 3339 format. It is undefined if the node key does not expire. */
  readonly keyExpires: string | undefined;
  readonly authorized: boolean;
  /** The device belongs to another tailnet, and is shared with this one. */
  readonly external: boolean;
}

export interface Service {
  readonly name: string;
  readonly addresses: readonly string[];
  readonly ports: readonly string[];
  readonly tags: readonly string[];
  readonly comment: string;
}

export interface ServiceHost {
  /** The device's ID. */
  readonly device: string;
  readonly approval: "not-approved" | "approved:auto" | "approved:manual" | "unknown";
  /** Either "ready" or the server's own description of what is missing. */
  readonly configured: string;
}
