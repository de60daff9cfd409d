---
- name: Give the hosts the site's settings and their credentials
  ansible.builtin.import_tasks: credentials.yml

- name: Put the generated files in place
  ansible.builtin.command:
    argv: "{{ ['forebay-site', 'install', '--yes', '--role', group_names | intersect(['controller', 'node', 'login']) | join(',')] + forebay_install_flags }}"
  register: forebay_installed
  changed_when: "'Files written' in forebay_installed.stdout"
  notify: Slurm has changed

- name: Show the steps that remain for you
  ansible.builtin.debug:
    msg: "{{ forebay_steps }}"
  vars:
    forebay_steps: "{{ forebay_installed.stderr_lines + forebay_installed.stdout_lines | select('match', 'next: (call|touch)') | list }}"
  when: forebay_steps | length > 0

# Before Slurm runs the Prolog, which drains a node that cannot mount.
- name: Mount the filesystem
  ansible.builtin.systemd: {name: "{{ forebay_mount_unit }}", state: started, enabled: true, daemon_reload: true}
  when: "'node' in group_names"

- name: Read forebay.conf
  ansible.builtin.slurp: {src: "{{ forebay_slurm_conf | dirname }}/forebay.conf"}
  delegate_to: "{{ groups.controller[0] }}"
  run_once: true
  register: forebay_conf

- name: Look for slurm.conf, which configless nodes lack
  ansible.builtin.stat: {path: "{{ forebay_slurm_conf }}"}
  register: forebay_slurm_conf_file

- name: Extend slurm.conf
  when: forebay_slurm_conf_file.stat.exists
  notify: Slurm has changed
  block:
    - name: Copy forebay.conf
      ansible.builtin.copy:
        content: "{{ forebay_conf.content | b64decode }}"
        dest: "{{ forebay_slurm_conf | dirname }}/forebay.conf"
        mode: "0644"

    - name: Include it
      ansible.builtin.lineinfile:
        path: "{{ forebay_slurm_conf }}"
        regexp: '(?i)^\s*include\s.*forebay\.conf'
        line: Include forebay.conf
        backup: true

    - name: Comment out the keys whose values it has merged
      ansible.builtin.replace:
        path: "{{ forebay_slurm_conf }}"
        regexp: '(?i)^(({{ forebay_keys | difference(["Prolog", "Epilog"]) | join("|") }})=[^\s\\]*[ \t\r]*)$'
        replace: '# Merged into forebay.conf: \1'
      vars:
        forebay_keys: "{{ forebay_conf.content | b64decode | regex_findall('(?m)^([A-Za-z]+)=') }}"

- name: Restart what has changed
  ansible.builtin.meta: flush_handlers

- name: Start the stager
  ansible.builtin.systemd: {name: forebay-stagerd, state: started, enabled: true, daemon_reload: true}
  when: "'controller' in group_names"

- name: Check the installation
  ansible.builtin.command: forebay-site doctor
  changed_when: false
  register: forebay_doctor
  # Slurm's daemons count as started before they respond.
  until: forebay_doctor is succeeded
  retries: 6
  delay: 5
