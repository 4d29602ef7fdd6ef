- name: "{{ tailmox_step }}"
  ansible.builtin.command:
    argv: "{{ ['tailmox', 'up', '--json', '--dry-run' if tailmox_live is skipped else '--yes'] + tailmox_args + tailmox_flags }}"
    stdin: "{{ tailmox_secret }}"
  no_log: true
  check_mode: false
  register: tailmox_run
  changed_when: tailmox_run.rc == 0 and (tailmox_run.stdout | from_json).result.changed
  failed_when: false

# no_log hides the error with the secret. What tailmox prints holds none.
- name: Report the error if tailmox failed
  ansible.builtin.fail:
    msg: "{{ tailmox_run.stdout | default('', true) or tailmox_run.stderr | default('', true) or tailmox_run.msg }}"
  when: tailmox_run.rc | default(1) != 0
