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
