//! Connects `s3s` to the handlers. An operation that is not here gets `501 NotImplemented`.

use std::sync::Arc;

use s3s::access::{S3Access, S3AccessContext};
use s3s::auth::{S3Auth, SecretKey};
use s3s::config::{S3Config, StaticConfigProvider};
use s3s::host::{S3Host, VirtualHost};
use s3s::service::{S3Service, S3ServiceBuilder};
use s3s::{S3, S3Request, S3Response, S3Result, dto, s3_error};

use crate::bucket::{Bucket, Caller, Use};
use crate::error::Result;
use crate::gateway::Gateway;
use crate::http::{Signer, verify_document};
use crate::list::reply;
use crate::multipart;
use crate::object::{copy, delete, get, put, tags};
use crate::parameters::{self, with_options};
use crate::record::time;

/// Enough for the list of 10,000 parts with their checksums.
const XML_MAX_BYTES: usize = 4 << 20;

struct Service(Arc<Gateway>);

/// Finds a bucket in front of a domain, at any port. Under any other host name, the bucket is in the path.
struct Domain(String);

pub fn build(gateway: Arc<Gateway>, domain: Option<String>) -> S3Service {
    let (mut builder, mut config) = (S3ServiceBuilder::new(Service(gateway.clone())), S3Config::default());
    config.xml_max_body_size = XML_MAX_BYTES;
    // The default is the 5 GiB of S3. The handlers have the gateway's own limit.
    config.put_object_max_size = None;
    // Otherwise the parameter `x-id` would choose the operation, whatever the others say.
    config.operation_id_routing = false;
    builder.set_config(Arc::new(StaticConfigProvider::new(Arc::new(config))));
    builder.set_access(Service(gateway.clone()));
    builder.set_auth(Service(gateway));
    if let Some(domain) = domain {
        builder.set_host(Domain(domain));
    }
    builder.build()
}

impl S3Host for Domain {
    fn parse_host_header<'a>(&'a self, host: &'a str) -> S3Result<VirtualHost<'a>> {
        let name = host.rsplit_once(':').map_or(host, |(name, _)| name).to_ascii_lowercase();
        Ok(match name.strip_suffix(&self.0).and_then(|rest| rest.strip_suffix('.')) {
            Some(bucket) => VirtualHost::new(self.0.as_str()).with_bucket(bucket.to_owned()),
            None => VirtualHost::new(host),
        })
    }
}

#[async_trait::async_trait]
impl S3Auth for Service {
    async fn get_secret_key(&self, access_key: &str) -> S3Result<SecretKey> {
        Ok(self.0.catalog.key(access_key).await?.secret.0.into())
    }
}

#[async_trait::async_trait]
impl S3Access for Service {
    async fn check(&self, context: &mut S3AccessContext<'_>) -> S3Result<()> {
        context.credentials().ok_or_else(|| s3_error!(AccessDenied, "the request is not signed"))?;
        parameters::check(context.s3_op().name(), context.uri())
    }

    async fn get_object(&self, request: &mut S3Request<dto::GetObjectInput>) -> S3Result<()> {
        Ok(get::take_overrides(request)?)
    }
}

impl Service {
    /// `s3s` has verified the signature. The future does not borrow the request, which not all threads may share.
    fn caller<T>(&self, request: &S3Request<T>) -> impl Future<Output = Result<Caller>> + use<T> {
        let (gateway, id) = (self.0.clone(), request.credentials.as_ref().map(|it| it.access_key.clone()));
        let signer = request.extensions.get::<Signer>().cloned().unwrap_or_default();
        async move {
            let caller =
                Caller::of(gateway, &id.ok_or_else(|| s3_error!(AccessDenied, "the request is not signed"))?).await?;
            signer.0.get_or_init(|| (caller.key.id.clone(), caller.user.name.clone()));
            Ok(caller)
        }
    }
}

async fn open(
    caller: impl Future<Output = Result<Caller>>,
    bucket: String,
    wanted: Use,
    keys: Vec<String>,
) -> Result<Bucket> {
    caller.await?.open(&bucket, wanted, &Vec::from_iter(keys.iter().map(String::as_str))).await
}

/// Opens the bucket of a request for its signer. The request is about its `key`, unless the last word says otherwise.
macro_rules! bucket {
    ($service:expr, $request:expr, $wanted:ident) => {
        bucket!($service, $request, $wanted, keys = vec![$request.input.key.clone()])
    };
    ($service:expr, $request:expr, $wanted:ident, prefix) => {
        bucket!($service, $request, $wanted, keys = vec![$request.input.prefix.clone().unwrap_or_default()])
    };
    ($service:expr, $request:expr, $wanted:ident, keys = $keys:expr) => {
        open($service.caller(&$request), $request.input.bucket.clone(), Use::$wanted, $keys).await?
    };
}

type Reply<T> = S3Result<S3Response<T>>;

fn done<T: Default>() -> Reply<T> {
    Ok(S3Response::new(T::default()))
}

fn with<T>(output: Result<T>) -> Reply<T> {
    Ok(S3Response::new(output?))
}

#[async_trait::async_trait]
impl S3 for Service {
    async fn list_buckets(&self, request: S3Request<dto::ListBucketsInput>) -> Reply<dto::ListBucketsOutput> {
        let (caller, input) = (self.caller(&request).await?, request.input);
        let (prefix, after) = (input.prefix.clone().unwrap_or_default(), input.continuation_token.unwrap_or_default());
        let limit = input.max_buckets.map_or(usize::MAX, |limit| limit.max(1) as usize);
        let mut all = caller.buckets().await?;
        all.retain(|name, _| name.starts_with(&prefix) && *name > after);
        let continuation_token = all.keys().nth(limit - 1).filter(|_| all.len() > limit).cloned();
        let describe = |(name, created_s)| dto::Bucket {
            name: Some(name),
            creation_date: Some(time(created_s)),
            ..Default::default()
        };
        let buckets = Some(all.into_iter().take(limit).map(describe).collect());
        let owner = Some(dto::Owner { display_name: Some(caller.user.name), ..reply::owner(caller.key.uid) });
        with(Ok(dto::ListBucketsOutput { buckets, continuation_token, owner, prefix: input.prefix }))
    }

    async fn create_bucket(&self, request: S3Request<dto::CreateBucketInput>) -> Reply<dto::CreateBucketOutput> {
        let caller = self.caller(&request).await?;
        if request.input.create_bucket_configuration.and_then(|it| it.tags).is_some_and(|tags| !tags.is_empty()) {
            return Err(s3_error!(NotImplemented, "the gateway does not support tags of buckets: leave them out"));
        }
        caller.create_bucket(&request.input.bucket).await?;
        with(Ok(dto::CreateBucketOutput { location: Some(format!("/{}", request.input.bucket)), bucket_arn: None }))
    }

    async fn delete_bucket(&self, request: S3Request<dto::DeleteBucketInput>) -> Reply<dto::DeleteBucketOutput> {
        self.caller(&request).await?.delete_bucket(&request.input.bucket).await?;
        done()
    }

    async fn head_bucket(&self, request: S3Request<dto::HeadBucketInput>) -> Reply<dto::HeadBucketOutput> {
        bucket!(self, request, Read, keys = Vec::new());
        done()
    }

    async fn get_bucket_location(
        &self,
        request: S3Request<dto::GetBucketLocationInput>,
    ) -> Reply<dto::GetBucketLocationOutput> {
        bucket!(self, request, Read, keys = Vec::new());
        done()
    }

    /// An empty reply says that it has never had versions.
    async fn get_bucket_versioning(
        &self,
        request: S3Request<dto::GetBucketVersioningInput>,
    ) -> Reply<dto::GetBucketVersioningOutput> {
        bucket!(self, request, Read, keys = Vec::new());
        done()
    }

    async fn list_objects(&self, request: S3Request<dto::ListObjectsInput>) -> Reply<dto::ListObjectsOutput> {
        with(reply::version_1(bucket!(self, request, Read, prefix), request.input).await)
    }

    async fn list_objects_v2(&self, request: S3Request<dto::ListObjectsV2Input>) -> Reply<dto::ListObjectsV2Output> {
        with(reply::version_2(bucket!(self, request, Read, prefix), request.input).await)
    }

    async fn list_object_versions(
        &self,
        request: S3Request<dto::ListObjectVersionsInput>,
    ) -> Reply<dto::ListObjectVersionsOutput> {
        with(reply::versions(bucket!(self, request, Read, prefix), request.input).await)
    }

    async fn head_object(&self, request: S3Request<dto::HeadObjectInput>) -> Reply<dto::HeadObjectOutput> {
        Ok(get::head(bucket!(self, request, Read), with_options(request)?).await?)
    }

    async fn get_object(&self, request: S3Request<dto::GetObjectInput>) -> Reply<dto::GetObjectOutput> {
        Ok(get::get(bucket!(self, request, Read), with_options(request)?).await?)
    }

    async fn put_object(&self, request: S3Request<dto::PutObjectInput>) -> Reply<dto::PutObjectOutput> {
        Ok(put::put(bucket!(self, request, Write), with_options(request)?).await?)
    }

    async fn copy_object(&self, request: S3Request<dto::CopyObjectInput>) -> Reply<dto::CopyObjectOutput> {
        with(copy::copy(self.caller(&request).await?, request).await)
    }

    async fn delete_object(&self, request: S3Request<dto::DeleteObjectInput>) -> Reply<dto::DeleteObjectOutput> {
        delete::delete(&bucket!(self, request, Write), &request.input.key, request.input.if_match).await?;
        done()
    }

    async fn delete_objects(&self, request: S3Request<dto::DeleteObjectsInput>) -> Reply<dto::DeleteObjectsOutput> {
        let request = verify_document(with_options(request)?)?;
        let keys = request.input.delete.objects.iter().map(|object| object.key.clone()).collect();
        with(delete::delete_all(bucket!(self, request, Write, keys = keys), request.input.delete).await)
    }

    async fn get_object_tagging(
        &self,
        request: S3Request<dto::GetObjectTaggingInput>,
    ) -> Reply<dto::GetObjectTaggingOutput> {
        let tag_set = tags::get(&bucket!(self, request, Read), &request.input.key).await?;
        with(Ok(dto::GetObjectTaggingOutput { tag_set, version_id: None }))
    }

    async fn put_object_tagging(
        &self,
        request: S3Request<dto::PutObjectTaggingInput>,
    ) -> Reply<dto::PutObjectTaggingOutput> {
        let request = verify_document(with_options(request)?)?;
        tags::set(&bucket!(self, request, Write), &request.input.key, request.input.tagging.tag_set).await?;
        done()
    }

    async fn delete_object_tagging(
        &self,
        request: S3Request<dto::DeleteObjectTaggingInput>,
    ) -> Reply<dto::DeleteObjectTaggingOutput> {
        tags::set(&bucket!(self, request, Write), &request.input.key, Vec::new()).await?;
        done()
    }

    async fn create_multipart_upload(
        &self,
        request: S3Request<dto::CreateMultipartUploadInput>,
    ) -> Reply<dto::CreateMultipartUploadOutput> {
        with(multipart::create(bucket!(self, request, Write), with_options(request)?).await)
    }

    async fn upload_part(&self, request: S3Request<dto::UploadPartInput>) -> Reply<dto::UploadPartOutput> {
        Ok(multipart::parts::upload(bucket!(self, request, Write), with_options(request)?).await?)
    }

    async fn upload_part_copy(&self, request: S3Request<dto::UploadPartCopyInput>) -> Reply<dto::UploadPartCopyOutput> {
        with(multipart::parts::copy(self.caller(&request).await?, request.input).await)
    }

    async fn complete_multipart_upload(
        &self,
        request: S3Request<dto::CompleteMultipartUploadInput>,
    ) -> Reply<dto::CompleteMultipartUploadOutput> {
        with(multipart::complete::complete(bucket!(self, request, Write), request.input).await)
    }

    async fn abort_multipart_upload(
        &self,
        request: S3Request<dto::AbortMultipartUploadInput>,
    ) -> Reply<dto::AbortMultipartUploadOutput> {
        multipart::abort(&bucket!(self, request, Write), &request.input.key, &request.input.upload_id).await?;
        done()
    }

    async fn list_parts(&self, request: S3Request<dto::ListPartsInput>) -> Reply<dto::ListPartsOutput> {
        with(multipart::list::parts(bucket!(self, request, Read), request.input).await)
    }

    async fn list_multipart_uploads(
        &self,
        request: S3Request<dto::ListMultipartUploadsInput>,
    ) -> Reply<dto::ListMultipartUploadsOutput> {
        with(multipart::list::uploads(bucket!(self, request, Read, prefix), request.input).await)
    }
}
