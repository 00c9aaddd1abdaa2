# Replaces the key of each host, one host at a time. Unlike hekafs.yml, every run makes changes.
- name: Rotate keys
  hosts: hekafs
  serial: 1
  any_errors_fatal: true
  gather_facts: false
  tasks:
    - name: Rotate this host's key
      ansible.builtin.include_role:
        name: hekafs
        tasks_from: rotate-key
