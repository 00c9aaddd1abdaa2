- name: Run a hook again
  hosts: hekafs
  gather_facts: false
  tasks:
    - name: Exclude unreachable hosts
      ansible.builtin.ping:

    - name: Ask through the first remaining host
      ansible.builtin.import_role:
        name: hekafs
        tasks_from: run-hook
