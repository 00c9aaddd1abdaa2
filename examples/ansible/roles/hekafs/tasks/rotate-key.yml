- name: Rotate the key of this node
  ansible.builtin.command: hfs_config rotate-key
  changed_when: true
