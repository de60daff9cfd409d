# shellcheck shell=sh
# Without the plugin, sbatch fails for every user. Without the hooks, Slurm drains the node.
if command -v forebay-site >/dev/null && ! forebay-site check-removal >&2; then
    echo "forebay-slurm is not removed: run 'forebay-site check-removal' until it passes" >&2
    exit 1
fi
if [ -d /run/systemd/system ]; then systemctl disable --now forebay-stagerd.service || :; fi
