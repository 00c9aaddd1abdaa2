# Runs on a member. Ansible never contacts the removed host, since it may be lost or compromised.
- name: List the members
  ansible.builtin.command: hfs_config members --json
  register: hekafs_members
  changed_when: false

# Exit code 3 (a config server has not confirmed the revocation) fails the run, too.
- name: Revoke the keys of removed hosts
  ansible.builtin.command: hfs_config remove {{ item.uuid }}
  loop: "{{ (hekafs_members.stdout | from_json).members | selectattr('state', 'in', ['up', 'down']) | selectattr('name', 'in', hekafs_removed_names) }}"
  loop_control:
    label: '{{ item.name }}'
  changed_when: true
  vars:
    hekafs_removed_names: "{{ groups.hekafs_removed + groups.hekafs_removed | map('extract', hostvars) | selectattr('hekafs_address', 'defined') | map(attribute='hekafs_address') }}"

- name: List the grants
  ansible.builtin.command: hfs_config grant list --json
  register: hekafs_listed
  changed_when: false

- name: Revoke the grants of removed hosts
  ansible.builtin.command: hfs_config grant revoke {{ item }}
  loop: "{{ (hekafs_listed.stdout | from_json).grants | map(attribute='name') | intersect(groups.hekafs_removed) }}"
  changed_when: true
