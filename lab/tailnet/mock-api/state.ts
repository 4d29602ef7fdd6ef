/** What the mock of Tailscale's control API holds. Tests set it and look at it. */
export interface TailnetState {
  policy: string;
  devices: MockDevice[];
  keys: {
    id: string;
    description: string;
    tags: readonly string[];
    revoked: boolean;
    expirySeconds: number;
  }[];
  services: Map<string, MockService>;
  settings: { aclsExternallyManagedOn: boolean; aclsExternalLink: string };
  /** Credentials by what is sent as the bearer. */
  tokens: Map<string, MockToken>;
  clients: Map<string, { secret: string; scopes: readonly string[]; tags: readonly string[] }>;
  /** What the next requests meet before they are looked at; used up one by one. */
  trouble: Trouble[];
  /** Runs after a policy was read: another administrator. */
  afterPolicyRead: (() => void) | undefined;
  /** Tests of the policy that fail, as the hosted service reports them. */
  failingTests: { user: string; errors?: string[]; warnings?: string[] }[];
  requests: { method: string; path: string; ifMatch: string | null }[];
}

export interface MockToken {
  readonly scopes: readonly string[];
  /** Tags of the OAuth client that it came from; undefined for an API token of a user. */
  readonly clientTags?: readonly string[];
  /** After so many requests the server does not know it any more. */
  usesLeft: number;
}

export type Trouble =
  | { readonly status: 429; readonly retryAfter?: string }
  | { readonly status: 500 | 502 | 503 }
  | { readonly status: "hang up" };

export interface MockDevice {
  readonly advertisedRoutes?: readonly string[];
  readonly enabledRoutes?: readonly string[];
  readonly nodeId: string;
  readonly hostname: string;
  readonly name: string;
  readonly addresses: readonly string[];
  readonly tags?: readonly string[];
  readonly clientVersion: string;
  readonly connectedToControl: boolean;
  readonly lastSeen: string;
  readonly created: string;
  readonly expires: string;
  readonly keyExpiryDisabled: boolean;
  readonly authorized: boolean;
  readonly isExternal: boolean;
}

export interface MockService {
  name: string;
  addrs: readonly string[];
  ports: readonly string[];
  tags: readonly string[];
  comment: string;
  /** The live API is reported to send `nodeId`, and its published schema has `stableNodeID`. */
  hosts: (({ nodeId: string } | { stableNodeID: string }) & { approvalLevel: string; configured: string })[];
}

/** A tailnet with the default policy of the vendor, and nothing else. */
export function newTailnet(): TailnetState {
  return {
    policy: DEFAULT_POLICY,
    devices: [],
    keys: [],
    services: new Map(),
    settings: { aclsExternallyManagedOn: false, aclsExternalLink: "" },
    tokens: new Map(),
    clients: new Map(),
    trouble: [],
    afterPolicyRead: undefined,
    failingTests: [],
    requests: [],
  };
}

/** The rule with which a new tailnet allows everything. */
export const ALLOW_ALL = '{"src": ["*"], "dst": ["*"], "ip": ["*"]},';

/** What a new tailnet has, with shorter comments; an empty policy brings it back. */
export const DEFAULT_POLICY = `// Example/default ACLs for unrestricted connections.
{
	// "tagOwners": {
	//   "tag:example": ["autogroup:admin"],
	// },

	"grants": [
		// Allow all connections.
		// Comment this section out if you want to define specific restrictions.
		${ALLOW_ALL}

		// {"src": ["group:example"], "dst": ["tag:example"], "ip": ["*"]},
	],

	// Define users and devices that can use Tailscale SSH.
	"ssh": [
		{
			"action": "check",
			"src":    ["autogroup:member"],
			"dst":    ["autogroup:self"],
			"users":  ["autogroup:nonroot", "root"],
		},
	],

	// "tests": [],
}
`;

/** One request as the parts of the mock see it, past login. */
export interface Asked {
  readonly method: string;
  /** What follows /api/v2/tailnet/-, or /api/v2 for devices; always with a slash. */
  readonly path: string;
  readonly query: URLSearchParams;
  readonly headers: Headers;
  readonly body: string;
  /** undefined for the API token of a user. */
  readonly clientTags: readonly string[] | undefined;
  /** Answers 403 unless the credential has the scope. */
  need(scope: string): Response | undefined;
}
