argument_specs:
  main:
    short_description: Makes a host a node of HekaFS' configuration filesystem, and a config server if it is in the group hekafs_servers
    options:
      hekafs_deb:
        type: path
        required: true
        description: Path of the Debian package on the control node.
      hekafs_address:
        type: str
        description: The name or address by which the other nodes reach this host.
      hekafs_settings:
        type: dict
        description: Settings for /etc/hekafs.conf; hekafsd(8) lists them.
      hekafs_healthy_within:
        type: int
        description: Seconds to wait for a host to become healthy before the run fails.
  deploy:
    short_description: Makes a directory of the config filesystem match a directory on the control node, as one change
    options:
      hekafs_deploy_src:
        type: path
        required: true
        description: The directory on the control node.
      hekafs_deploy_dest:
        type: str
        required: true
        description: The directory in the config filesystem, such as /etc/hekafs/proxy.
      hekafs_deploy_delete:
        type: bool
        description: Also remove files that are not in the source.
      hekafs_deploy_max_delete:
        type: int
        description: Fail if more files and directories would be removed.
      hekafs_deploy_no_preserve_root:
        type: bool
        description: Allow removals if the destination is the root of the filesystem.
      hekafs_deploy_exclude:
        type: list
        elements: str
        description: A list of gitignore patterns for paths to leave alone.
      hekafs_deploy_perms:
        type: bool
        description: Take the modes from the source, also for existing files.
      hekafs_deploy_widen:
        type: bool
        description: Allow those modes, or declared ones, to give group and others more access.
      hekafs_deploy_no_executability:
        type: bool
        description: Keep the executable bits of existing files.
      hekafs_deploy_wait:
        type: bool
        description: Wait for the hooks on all nodes, and fail if one fails. The default is true.
      hekafs_deploy_timeout:
        type: str
        description: How long to wait for the hooks, such as 5m. The default is 90s.
      hekafs_deploy_rollback_on_failure:
        type: bool
        description: Undo the change if a hook fails or times out. The default is true, unless hekafs_deploy_wait is false.
      hekafs_deploy_message:
        type: str
        description: The description of the change in hfs_config log.
  run-hook:
    short_description: Runs a hook again, and fails unless it succeeds
    options:
      hekafs_hook:
        type: str
        required: true
        description: The name of the hook.
      hekafs_hook_node:
        type: str
        description: The node on which to run it, as hfs_config status names it. The default is all nodes.
      hekafs_hook_force:
        type: bool
        description: Run it even if a failure on another node has stopped its rollout.
      hekafs_hook_timeout:
        type: str
        description: How long to wait, such as 5m. The default is 90s.
