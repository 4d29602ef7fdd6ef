# The executable tailmox-linux-x64 on the machine that runs Ansible. Leave it empty where tailmox is installed.
tailmox_program: ""

# The tailnet's auth key; not needed for hosts that are logged in. Keep it in a vault.
tailmox_auth_key: ""

# Root's password by host name, such as { pve1: "..." }; not needed where root's ssh key gets in. Keep them in a vault.
tailmox_passwords: {}

# More flags for tailmox up, such as ["--login-server", "https://headscale.example.com"].
tailmox_flags: []
