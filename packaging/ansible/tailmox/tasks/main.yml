# ansible_check_mode knows only of --check, not of check_mode in a play.
- name: See whether this is check mode
  ansible.builtin.command: /bin/true
  changed_when: false
  register: tailmox_live

# Only x86 has this line.
- name: Read the CPU's features
  ansible.builtin.command: grep -m1 ^flags /proc/cpuinfo
  check_mode: false
  changed_when: false
  failed_when: false
  register: tailmox_cpu

- name: Check that the CPU can run tailmox
  ansible.builtin.assert:
    that: "['pni', 'ssse3', 'sse4_1', 'sse4_2', 'popcnt'] is subset(tailmox_cpu.stdout.split())"
    fail_msg: >-
      tailmox needs an x86-64-v2 CPU. If this host is a VM, set its CPU type to host or x86-64-v2-AES,
      then shut it down and start it.
    quiet: true
  when: tailmox_cpu.rc == 0

- name: Install tailmox
  ansible.builtin.copy:
    src: "{{ tailmox_program }}"
    dest: /usr/bin/tailmox
    mode: "0755"
    # The one that is there stays where this one does not run, as on another processor.
    validate: "%s --version"
  when: tailmox_program | length > 0
  register: tailmox_installed

# All hosts are in the tailnet before the first one looks for the others.
- name: Log in to the tailnet
  ansible.builtin.import_tasks: up.yml
  vars:
    tailmox_step: Log in to the tailnet
    # Nobody would see a login link.
    tailmox_args: "{{ ['--staging'] + (['--auth-key-file=-'] if tailmox_auth_key else ['--login-timeout=5s']) }}"
    tailmox_secret: "{{ tailmox_auth_key }}"
  when: not (tailmox_live is skipped and tailmox_installed is changed)

- name: Create the cluster, or join it
  ansible.builtin.import_tasks: up.yml
  vars:
    tailmox_step: Create the cluster, or join it
    tailmox_args: "{{ ['--password-file=-'] if tailmox_passwords else [] }}"
    # Without quotes, tailmox refuses a password that looks as if it ended with a comment.
    tailmox_secret: |-
      {% for host, password in tailmox_passwords.items() %}
      {% set quote = "'" if '" ' in password | string else '"' %}
      {{ host }}={{ quote }}{{ password }}{{ quote }}
      {% endfor %}
  when: not (tailmox_live is skipped and tailmox_installed is changed)
