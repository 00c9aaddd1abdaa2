# hekafsd has just been started, perhaps: its first look at the cluster takes a moment.
- name: Ask hekafsd
  ansible.builtin.command: hfs_config status --json
  register: hekafs_answer
  until: hekafs_answer.rc in [0, 3, 4] and 'starting' not in (hekafs_answer.stdout | from_json).reasons | map(attribute='code')
  retries: 15
  delay: 2
  changed_when: false
  failed_when: hekafs_answer.rc not in [0, 3, 4]

- name: Keep the answer
  ansible.builtin.set_fact:
    hekafs_status: '{{ hekafs_answer.stdout | from_json }}'
