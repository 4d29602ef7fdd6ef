# Path of the tailmox-linux-x64 binary on the Ansible control node. Leave it empty if the hosts already have tailmox.
tailmox_program: ""

# The tailnet auth key. Hosts that are already logged in do not need it. Keep it in a vault.
tailmox_auth_key: ""

# Root passwords by hostname, such as { pve1: "..." }. A new cluster needs them, because they also name the hosts to trust.
# Once it has two nodes, root's SSH key is enough if they accept it. Keep them in a vault.
tailmox_passwords: {}

# Extra options for tailmox up, such as ["--login-server", "https://headscale.example.com"]. By default, tailmox fetches
# a certificate, which publishes each hostname permanently in Certificate Transparency logs. "--web=none" prevents that.
tailmox_flags: []
