# shellcheck shell=bash
# Part of the user data, ahead of node.sh.

# Prints the name of the newest backup in the bucket $1 if the cluster of the autoscaling group $2 is lost, and otherwise nothing.
# A node writes its first backup as soon as it is ready, so the cluster is alive while any running instance has one.
backup_to_restore() {
    local running files instance
    running=$(aws ec2 describe-instances --output text --query 'Reservations[].Instances[].InstanceId' \
        --filters "Name=tag:aws:autoscaling:groupName,Values=$2" Name=instance-state-name,Values=pending,running) || return
    files=$(aws s3api list-objects-v2 --bucket "$1" --output text --query 'Contents[].[LastModified,Key]') || return

    for instance in $running; do
        if grep -qF "$instance.yml" <<< "$files"; then return; fi
    done
    sort <<< "$files" | awk '$2 ~ /^i-[0-9a-f]+\.yml$/ { newest = $2 } END { printf "%s", newest }'
}
