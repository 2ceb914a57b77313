# Sets up a new node. It is in the user data, after the variables region, group, package, secret and source. The last one says
# where the node gets its configuration: from the `database`, from its `cluster`, or as a follower from the `members`.
# In a cluster, the variable backups names a bucket, and backups.sh comes first.
set -euo pipefail
export AWS_DEFAULT_REGION=$region DEBIAN_FRONTEND=noninteractive

# Automatic updates may be running.
install_packages() { apt-get install -y -qq -o DPkg::Lock::Timeout=300 --no-install-recommends "$@"; }
apt-get update -qq
install_packages awscli curl
aws s3 cp --only-show-errors "$package" /var/cache/troop.deb
install_packages /var/cache/troop.deb

(umask 077; aws secretsmanager get-secret-value --secret-id "$secret" --query SecretString --output text > /etc/kong/environment)

mkdir -p /etc/systemd/system/troop.service.d
if [ "$source" = database ]; then
    curl -sSf --retry 5 -o /etc/kong/rds.pem "https://truststore.pki.rds.amazonaws.com/$region/$region-bundle.pem"
    cat > /etc/systemd/system/troop.service.d/aws.conf << END
[Unit]
# A new node can't start until the database responds.
StartLimitIntervalSec=0

[Service]
# These may fail: without the database, a node starts with its own copy of the configuration.
ExecStartPre=-/usr/bin/troop migrations bootstrap
ExecStartPre=-/usr/bin/troop migrations up
END
elif [ "$source" = cluster ]; then
    # The seeds are all instances of the group.
    cat > /usr/local/sbin/troop-seeds << END
#!/bin/bash
set -euo pipefail
addresses=\$(aws ec2 describe-instances --region $region --output text --query 'Reservations[].Instances[].PrivateIpAddress' \\
    --filters Name=tag:aws:autoscaling:groupName,Values=$group Name=instance-state-name,Values=pending,running)
# Without seeds, the node would start its own, empty cluster.
[ -n "\$addresses" ]
echo "TROOP_CLUSTER_SEEDS=\$(printf '%s:8005\n' \$addresses | paste -sd,)" > /etc/kong/seeds
END
    chmod 755 /usr/local/sbin/troop-seeds
    until troop-seeds; do sleep 2; done
    cat > /etc/systemd/system/troop.service.d/aws.conf << END
[Service]
# The other instances may have been replaced since the last start. If AWS doesn't respond, the last list is used.
# This runs as root, so it must not get the service's environment and home directory.
ExecStartPre=-+/usr/bin/env -i PATH=/usr/bin timeout 20 /usr/local/sbin/troop-seeds
EnvironmentFile=/etc/kong/seeds
END

    # If all former nodes are gone, the new ones must not serve an empty configuration. If this fails, the node doesn't start.
    backup=$(backup_to_restore "$backups" "$group")
    if [ -n "$backup" ]; then
        echo "No running instance has a configuration; restoring $backup"
        install -d -m 700 -o troop /run/troop-restore
        aws s3 cp --only-show-errors "s3://$backups/$backup" /run/troop-restore/backup.yml
        chown troop /run/troop-restore/backup.yml
        systemd-run --wait --pipe --uid=troop -p StateDirectory=troop -p StateDirectoryMode=0700 -p UMask=0027 \
            -p EnvironmentFile=/etc/kong/environment -E XDG_DATA_HOME=/var/lib /usr/bin/troop config db_import /run/troop-restore/backup.yml
        rm -r /run/troop-restore
    fi
fi
systemctl daemon-reload
systemctl enable --now troop

# The group terminates a node that doesn't report this within ten minutes.
until curl -sf -o /dev/null http://127.0.0.1:8100/status/ready; do sleep 1; done
metadata=http://169.254.169.254/latest
token=$(curl -sSf -X PUT -H 'X-aws-ec2-metadata-token-ttl-seconds: 60' $metadata/api/token)
instance=$(curl -sSf -H "X-aws-ec2-metadata-token: $token" $metadata/meta-data/instance-id)
aws autoscaling complete-lifecycle-action --auto-scaling-group-name "$group" --lifecycle-hook-name ready \
    --instance-id "$instance" --lifecycle-action-result CONTINUE

if [ "$source" = cluster ]; then
    # Each instance has its own file, so that a new, empty cluster overwrites no backup of the former one.
    cat > /etc/systemd/system/troop-backup.service << END
[Service]
Type=oneshot
User=troop
RuntimeDirectory=troop-backup
RuntimeDirectoryMode=0700
Environment=XDG_DATA_HOME=/var/lib
EnvironmentFile=/etc/kong/environment
EnvironmentFile=/etc/kong/seeds
ExecStart=/usr/bin/troop config db_export /run/troop-backup/backup.yml
ExecStart=/usr/bin/aws s3 cp --region $region --only-show-errors /run/troop-backup/backup.yml s3://$backups/$instance.yml
END
    cat > /etc/systemd/system/troop-backup.timer << END
[Timer]
OnCalendar=*:0/5

[Install]
WantedBy=timers.target
END
    systemctl daemon-reload
    systemctl enable --now troop-backup.timer
    systemctl start troop-backup.service
fi
