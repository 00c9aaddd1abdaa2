# Retries because hekafsd may have just started and not yet discovered the cluster.
- name: Read the status
  ansible.builtin.command: hfs_config status --json
  register: hekafs_status_result
  until: hekafs_status_result.rc in [0, 3, 4] and 'starting' not in (hekafs_status_result.stdout | from_json).reasons | map(attribute='code')
  retries: 15
  delay: 2
  changed_when: false
  failed_when: hekafs_status_result.rc not in [0, 3, 4]

- name: Parse the status
  ansible.builtin.set_fact:
    hekafs_status: '{{ hekafs_status_result.stdout | from_json }}'
