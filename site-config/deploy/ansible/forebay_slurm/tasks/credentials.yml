---
- name: Prepare them on the first storage host
  delegate_to: "{{ groups.storage[0] }}"
  run_once: true
  block:
    - name: Read site.toml
      ansible.builtin.slurp: {src: /etc/forebay/site.toml}
      register: forebay_site

    - name: Create the credentials
      ansible.builtin.command:
        argv: [forebay, credential, init, "{{ forebay_filesystem }}", --dir, /etc/forebay]
        creates: /etc/forebay/stager.key
      vars:
        forebay_filesystem: >-
          {{ forebay_site.content | b64decode | regex_findall('(?m)^filesystem *= *"(.*?)"') | first | default('scratch') }}

    # Only once, because an administrator may change the mode later.
    - name: Set the trust in the network
      ansible.builtin.shell:
        cmd: forebay cluster auth enforce {{ forebay_enforce_flags | map('quote') | join(' ') }} && touch /var/lib/forebay/ansible-enforced
        creates: /var/lib/forebay/ansible-enforced

    - name: Read the credentials
      ansible.builtin.slurp: {src: "/etc/forebay/{{ item }}.key"}
      loop: [nodes, stager]
      register: forebay_credentials
      no_log: true

- name: Copy site.toml
  ansible.builtin.copy:
    content: "{{ forebay_site.content | b64decode }}"
    dest: /etc/forebay/site.toml
    mode: "0644"
    backup: true
  notify: Restart the stager

- name: Install the credential
  ansible.builtin.copy:
    content: "{{ forebay_credentials.results[1 if 'controller' in group_names else 0].content | b64decode }}"
    dest: /etc/forebay/cluster.key
    owner: root
    mode: "0600"
    # A storage host keeps the cluster key, and a client adds the hosts' new keys to its own file.
    force: false
  when: "'controller' in group_names or 'node' in group_names"
  no_log: true
