# Gives a host that is not a member the grant of its name, and runs a follower on those in hekafs_followers.
- name: Give this host its grant
  vars:
    hekafs_member: '{{ groups.hekafs_servers[0] }}'
    # Not from this host's variables, which it could override with facts.
    hekafs_grant: '{{ hostvars[hekafs_member].hekafs_grants[inventory_hostname] }}'
    hekafs_grant_deploy: "{{ hekafs_grant.deploy | default([]) | map('regex_replace', '^/etc/hekafs/|/+$', '') | unique | sort }}"
    # A follower needs to read the directories that it deploys.
    hekafs_grant_read: "{{ (hekafs_grant.read | default([]) | map('regex_replace', '^/etc/hekafs/|/+$', '') | list + (hekafs_grant_deploy if hekafs_follows else [])) | unique | sort }}"
    hekafs_grant_owners: '{{ hekafs_grant.owners | default([]) }}'
    hekafs_follows: '{{ inventory_hostname in groups.hekafs_followers | default([]) }}'
    hekafs_grant_file: "{{ '/etc/hekafs-grant' if hekafs_follows else '/etc/hekafs-deploy-grant' }}"
    hekafs_present: "{{ (hekafs_listed.stdout | from_json).grants | selectattr('name', 'equalto', inventory_hostname) | list }}"
  block:
    - name: Copy the package
      ansible.builtin.copy:
        src: "{{ hostvars[hekafs_member].hekafs_deb | regex_replace('hekafs_([^/]*)$', 'hekafs-follower_\\1') }}"
        dest: /var/cache/hekafs-follower.deb
        mode: '0644'

    - name: Install the package
      ansible.builtin.apt:
        deb: /var/cache/hekafs-follower.deb

    - name: List the grants
      ansible.builtin.command: hfs_config grant list --json
      delegate_to: '{{ hekafs_member }}'
      register: hekafs_listed
      changed_when: false

    - name: Look for the credential
      ansible.builtin.stat:
        path: '{{ hekafs_grant_file }}'
        get_checksum: false
      register: hekafs_credential

    # The permissions of a grant never change.
    - name: Replace a missing or different grant
      when: >-
        not hekafs_credential.stat.exists or hekafs_present | length != 1 or hekafs_present[0].state != 'active'
        or hekafs_present[0].read | sort != hekafs_grant_read or hekafs_present[0].deploy | sort != hekafs_grant_deploy
        or hekafs_present[0].owners != hekafs_grant_owners
      block:
        - name: Stop the follower, so that it keeps its files
          ansible.builtin.systemd:
            name: hekafs-follower
            state: stopped

        - name: Remove the credential
          ansible.builtin.file:
            path: '{{ hekafs_grant_file }}'
            state: absent

        - name: Revoke the grant
          ansible.builtin.command: hfs_config grant revoke {{ inventory_hostname }}
          delegate_to: '{{ hekafs_member }}'
          when: hekafs_present | length > 0
          changed_when: true

        # no_log also hides errors, so a separate task reports them. Standard error never contains the token.
        - name: Create the grant
          ansible.builtin.command: >-
            hfs_config grant create {{ inventory_hostname }} --ttl 5m
            {% for path in hekafs_grant_read %} --read {{ path | quote }} {% endfor %}
            {% for path in hekafs_grant_deploy %} --deploy {{ path | quote }} {% endfor %}
            {% for owner in hekafs_grant_owners %} --owner {{ owner.uid }}:{{ owner.gid }} {% endfor %}
          delegate_to: '{{ hekafs_member }}'
          register: hekafs_token
          changed_when: hekafs_token.rc == 0
          failed_when: false
          no_log: true

        # A server without peers does not know its name in the inventory. In a cluster, --server would put all load on one member.
        - name: Redeem its token
          ansible.builtin.command:
            cmd: >-
              hfs_config grant redeem --out {{ hekafs_grant_file }}
              {% if groups.hekafs | length == 1 %}
              --server {{ hostvars[hekafs_member].hekafs_address | default(hekafs_member) | quote }}
              {% endif %}
            stdin: '{{ hekafs_token.stdout }}'
          register: hekafs_redeem
          when: hekafs_token.rc == 0
          changed_when: hekafs_redeem.rc == 0
          failed_when: false
          no_log: true

        - name: Report a failure
          ansible.builtin.fail:
            msg: '{{ hekafs_redeem.stderr if hekafs_token.rc == 0 else hekafs_token.stderr }}'
          when: hekafs_token.rc != 0 or hekafs_redeem.rc != 0

    - name: Let the user read the credential
      ansible.builtin.file:
        path: '{{ hekafs_grant_file }}'
        owner: "{{ hekafs_grant.user | default('root') }}"

    # The start returns once the files exist. systemd would wait for an unreachable cluster without a limit.
    - name: Start the follower
      ansible.builtin.systemd:
        name: hekafs-follower
        state: started
        enabled: true
      timeout: 600
      when: hekafs_follows
