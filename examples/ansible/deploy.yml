- name: Deploy a directory
  hosts: hekafs
  gather_facts: false
  tasks:
    - name: Exclude unreachable hosts
      ansible.builtin.ping:

    - name: Deploy through the first remaining host
      ansible.builtin.import_role:
        name: hekafs
        tasks_from: deploy
