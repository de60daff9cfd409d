---
- name: Restart slurmctld
  ansible.builtin.systemd: {name: slurmctld, state: restarted, daemon_reload: true}
  when: "'controller' in group_names"
  listen: Slurm has changed

- name: Restart the stager
  ansible.builtin.command: systemctl try-restart forebay-stagerd
  changed_when: true
  when: "'controller' in group_names"

- name: Restart slurmd
  ansible.builtin.systemd: {name: slurmd, state: restarted}
  when: "'node' in group_names"
  listen: Slurm has changed
