AWSTemplateFormatVersion: "2010-09-09"
Description: A Forebay cluster of seven NVMe instances, with an S3 bucket as its cold tier.

Parameters:
  Vpc:
    Type: AWS::EC2::VPC::Id
  Subnet:
    Type: AWS::EC2::Subnet::Id
    Description: A private subnet that reaches S3 and Secrets Manager.
  Network:
    Type: String
    Description: The first three numbers of the hosts' addresses, as in 10.0.1. They end in .11 to .17.
    AllowedPattern: '\d{1,3}\.\d{1,3}\.\d{1,3}'
  PackageBucket:
    Type: String
    Description: The bucket with Forebay's tarball.
    AllowedPattern: '[a-z0-9.-]+'
  PackageKey:
    Type: String
    Description: The tarball's key in that bucket.
    AllowedPattern: '[A-Za-z0-9/._-]+'
  Locator:
    Type: String
    Default: ""
    Description: An uploaded snapshot to create the filesystem from. Empty for an empty filesystem.
    AllowedPattern: '(s3://[A-Za-z0-9/._-]+)?'
  InstanceType:
    Type: String
    Default: i4i.2xlarge
    Description: An x86-64 type with NVMe instance storage.
  Image:
    # Not "the latest": an update of the stack that found a newer image would replace all hosts, and lose their data.
    Type: AWS::EC2::Image::Id
    Description: An x86-64 image with systemd and the AWS CLI, such as Amazon Linux 2023.
  RootDevice:
    Type: String
    Default: /dev/xvda
    Description: The image's root device, which gets the size and the encryption for metadata. Ubuntu's is /dev/sda1.
    AllowedValues: [/dev/xvda, /dev/sda1]
  Drives:
    Type: String
    Default: /dev/disk/by-id/nvme-Amazon_EC2_NVMe_Instance_Storage_*
    AllowedPattern: '/[A-Za-z0-9/.:_*?-]+'
  UploadEvery:
    Type: String
    Default: 6h
    Description: How often a snapshot is uploaded. A stopped instance loses its drives.
    AllowedPattern: '\d+[mhd]'
  StoreFlags:
    Type: String
    Default: --provider instance
    Description: Flags of 'forebay fs tier attach', for the cold tier and the download.
    AllowedPattern: '[A-Za-z0-9 /:=._-]*'

Conditions:
  HasLocator: !Not [!Equals [!Ref Locator, ""]]

Resources:
  Bucket:
    Type: AWS::S3::Bucket
    DeletionPolicy: Retain
    UpdateReplacePolicy: Retain
    Properties:
      PublicAccessBlockConfiguration:
        {BlockPublicAcls: true, BlockPublicPolicy: true, IgnorePublicAcls: true, RestrictPublicBuckets: true}
      LifecycleConfiguration:
        Rules:
          - {Status: Enabled, AbortIncompleteMultipartUpload: {DaysAfterInitiation: 7}}

  ClusterKey:
    Type: AWS::SecretsManager::Secret
    Properties:
      Description: The cluster key of Forebay, as 64 hexadecimal digits.
      GenerateSecretString:
        PasswordLength: 64
        ExcludeUppercase: true
        ExcludePunctuation: true
        ExcludeCharacters: ghijklmnopqrstuvwxyz
        RequireEachIncludedType: false

  Role:
    Type: AWS::IAM::Role
    Properties:
      AssumeRolePolicyDocument:
        Version: "2012-10-17"
        Statement:
          - {Effect: Allow, Principal: {Service: ec2.amazonaws.com}, Action: "sts:AssumeRole"}
      ManagedPolicyArns:
        - !Sub "arn:${AWS::Partition}:iam::aws:policy/AmazonSSMManagedInstanceCore"
      Policies:
        - PolicyName: forebay
          PolicyDocument:
            Version: "2012-10-17"
            Statement:
              - Effect: Allow
                Action: secretsmanager:GetSecretValue
                Resource: !Ref ClusterKey
              - Effect: Allow
                Action: s3:GetObject
                Resource: !Sub "arn:${AWS::Partition}:s3:::${PackageBucket}/${PackageKey}"
              - Effect: Allow
                Action: [s3:ListBucket, s3:GetObject, s3:PutObject, s3:DeleteObject, s3:AbortMultipartUpload]
                Resource: [!GetAtt Bucket.Arn, !Sub "${Bucket.Arn}/*"]
              - !If
                - HasLocator
                - Effect: Allow
                  Action: [s3:ListBucket, s3:GetObject]
                  Resource:
                    - !Sub ["arn:${AWS::Partition}:s3:::${Name}", {Name: !Select [2, !Split ["/", !Sub "${Locator}//"]]}]
                    - !Sub ["arn:${AWS::Partition}:s3:::${Name}/*", {Name: !Select [2, !Split ["/", !Sub "${Locator}//"]]}]
                - !Ref AWS::NoValue
              # The claim that keeps the home cluster from deleting the upload.
              - !If
                - HasLocator
                - Effect: Allow
                  Action: [s3:PutObject, s3:DeleteObject]
                  Resource: !Sub
                    - "arn:${AWS::Partition}:s3:::${Name}/*.forebay-evicted/snapshots/*/downloads/*"
                    - {Name: !Select [2, !Split ["/", !Sub "${Locator}//"]]}
                - !Ref AWS::NoValue

  Profile:
    Type: AWS::IAM::InstanceProfile
    Properties:
      Roles: [!Ref Role]

  Clients:
    Type: AWS::EC2::SecurityGroup
    Properties:
      GroupDescription: Machines that may reach the storage hosts of Forebay
      VpcId: !Ref Vpc

  Hosts:
    Type: AWS::EC2::SecurityGroup
    Properties:
      GroupDescription: The storage hosts of Forebay
      VpcId: !Ref Vpc
      SecurityGroupIngress:
        - {IpProtocol: tcp, FromPort: 7440, ToPort: 7440, SourceSecurityGroupId: !Ref Clients}

  # Each instance is on a rack of its own. A zone allows seven.
  Spread:
    Type: AWS::EC2::PlacementGroup
    Properties:
      Strategy: spread

  Host:
    Type: AWS::EC2::LaunchTemplate
    Properties:
      LaunchTemplateData:
        ImageId: !Ref Image
        InstanceType: !Ref InstanceType
        IamInstanceProfile: {Arn: !GetAtt Profile.Arn}
        SecurityGroupIds: [!Ref Hosts, !Ref Clients]
        Placement: {GroupName: !Ref Spread}
        MetadataOptions: {HttpTokens: required}
        # It holds the metadata.
        BlockDeviceMappings:
          - {DeviceName: !Ref RootDevice, Ebs: {VolumeSize: 200, VolumeType: gp3, Encrypted: true}}
        UserData:
          Fn::Base64: !Sub |
            #!/bin/bash
            set -euo pipefail
            aws s3 cp --region ${AWS::Region} s3://${PackageBucket}/${PackageKey} - |
                tar -C / --strip-components=1 --no-overwrite-dir -xz
            key=/etc/forebay/cluster.key locator='${Locator}' download=()
            if [ ! -e $key ]; then
                (umask 077; aws secretsmanager get-secret-value --region ${AWS::Region} --secret-id '${ClusterKey}' \
                    --query SecretString --output text >$key.new)
                mv $key.new $key
            fi
            [ -z "$locator" ] || download=(--download "$locator")
            forebay-site bootstrap --peers "$(seq -s , -f '${Network}.%g' 11 17)" --drives '${Drives}' --mount \
                --tier s3://${Bucket} --upload-every ${UploadEvery} "${!download[@]}" -- --region ${AWS::Region} ${StoreFlags}

  Host1:
    Type: AWS::EC2::Instance
    Properties:
      LaunchTemplate: {LaunchTemplateId: !Ref Host, Version: !GetAtt Host.LatestVersionNumber}
      SubnetId: !Ref Subnet
      PrivateIpAddress: !Sub "${Network}.11"
  Host2:
    Type: AWS::EC2::Instance
    Properties:
      LaunchTemplate: {LaunchTemplateId: !Ref Host, Version: !GetAtt Host.LatestVersionNumber}
      SubnetId: !Ref Subnet
      PrivateIpAddress: !Sub "${Network}.12"
  Host3:
    Type: AWS::EC2::Instance
    Properties:
      LaunchTemplate: {LaunchTemplateId: !Ref Host, Version: !GetAtt Host.LatestVersionNumber}
      SubnetId: !Ref Subnet
      PrivateIpAddress: !Sub "${Network}.13"
  Host4:
    Type: AWS::EC2::Instance
    Properties:
      LaunchTemplate: {LaunchTemplateId: !Ref Host, Version: !GetAtt Host.LatestVersionNumber}
      SubnetId: !Ref Subnet
      PrivateIpAddress: !Sub "${Network}.14"
  Host5:
    Type: AWS::EC2::Instance
    Properties:
      LaunchTemplate: {LaunchTemplateId: !Ref Host, Version: !GetAtt Host.LatestVersionNumber}
      SubnetId: !Ref Subnet
      PrivateIpAddress: !Sub "${Network}.15"
  Host6:
    Type: AWS::EC2::Instance
    Properties:
      LaunchTemplate: {LaunchTemplateId: !Ref Host, Version: !GetAtt Host.LatestVersionNumber}
      SubnetId: !Ref Subnet
      PrivateIpAddress: !Sub "${Network}.16"
  Host7:
    Type: AWS::EC2::Instance
    Properties:
      LaunchTemplate: {LaunchTemplateId: !Ref Host, Version: !GetAtt Host.LatestVersionNumber}
      SubnetId: !Ref Subnet
      PrivateIpAddress: !Sub "${Network}.17"

Outputs:
  Hosts:
    Description: For [storage] hosts in site.toml.
    Value: !Sub "${Network}.11,${Network}.12,${Network}.13"
  ClientSecurityGroup:
    Description: Give it to the machines that mount the filesystem.
    Value: !Ref Clients
  ClusterKeySecret:
    Value: !Ref ClusterKey
  Bucket:
    Value: !Ref Bucket
